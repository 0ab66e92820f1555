---------------------------- MODULE TraceCausal ----------------------------
(***************************************************************************)
(* Trace validation of Lab 2: is what the nodes did in causal mode a       *)
(* behaviour of Causal.tla?                                                *)
(*                                                                         *)
(* TraceData.tla has the nodes' trace lines, merged in causal order (see   *)
(* tests/src/trace/causal.rs). Each line must be an action of Causal.tla   *)
(* with the line's parameters. Otherwise TLC finds no next step (a         *)
(* deadlock, exit code 11), and `tr` and `l` in its last state identify    *)
(* the line.                                                               *)
(*                                                                         *)
(* After each commit, a node reports its vector clock, Lamport clock,      *)
(* readiness, log, waiting writes, number of keys, and the versions of the *)
(* keys that may have changed (after a crash, of all keys). These must     *)
(* match TLC's memory state, and its disk state too unless the node        *)
(* reports Unsynced. The invariants of Causal.tla are checked for the node *)
(* of each step.                                                           *)
(*                                                                         *)
(* Departures from Causal.tla:                                             *)
(* 1. The members come from Raft, and may be removed. Each node has its    *)
(*    own roster. Collect and Answer use that roster, and the              *)
(*    acknowledgements that the node still remembers.                      *)
(* 2. An acknowledgement and a donor's pinned state describe the time when *)
(*    they were sent. The sender's disk must cover them when they are      *)
(*    received.                                                            *)
(* 3. A transfer outlives its donor if the requested data has already      *)
(*    arrived. It ends with EndSync, ends with its node, or is abandoned.  *)
(* 4. The implementation decides what its log holds, except for Collect.   *)
(*    The log is bounded in bytes (Trim), drops a writer whose writes a    *)
(*    transfer has skipped (Restart), and after a crash also holds what    *)
(*    was released since the snapshot. Its contents matter only for what   *)
(*    may be sent.                                                         *)
(* 5. The first write after a crash names its whole causal past: `told`    *)
(*    starts at zero.                                                      *)
(* 6. A node may join although no disk was lost (Join), and serves without *)
(*    a donor if all serving nodes are lost (Found).                       *)
(* 7. There are many clients, which carry their own contexts, so the       *)
(*    session of Causal.tla is unused. A read sees memory, and is answered *)
(*    after the sync. A read or answer that does not wait must match the   *)
(*    disk (ReadDurable, AnswerDurable).                                   *)
(* 8. Counter and set operations replace fewer versions: only their node's *)
(*    share, or their element. A node does not execute a request id whose  *)
(*    write it has already applied.                                        *)
(* 9. A sync is two steps: SaveRecord notes the state, and Sync puts it on *)
(*    the disk. A restart reports whether the running record got there. An *)
(*    answer may be decided before the sync (HoldAnswer).                  *)
(*                                                                         *)
(* Not checked:                                                            *)
(* - Duplicates (they are no step), hybrid time and resolvers, heartbeats  *)
(*   and suspicion, a full buffer of waiting writes, pages and lists of    *)
(*   keys, and dry runs.                                                   *)
(* - Steps are ordered by Lamport clock. A message that left before its    *)
(*   sync ended is detected only if it is also received before that end in *)
(*   this order.                                                           *)
(* - A trace does not say when a held answer leaves. The simulator checks  *)
(*   that.                                                                 *)
(***************************************************************************)
EXTENDS Causal, TraceData

VARIABLES
    tr,       \* Which trace.
    l,        \* The line that comes next.
    roster,   \* Node -> the members as far as it knows.
    pins,     \* The states that were pinned, each with the donor and the node it is for.
    tags,     \* Node -> <<tag, write>> of the writes that it has applied as such.
    writer    \* Node -> the record that is being synced; see NoRecord.

traceVars == <<roster, pins, tags, writer>>

NoRecord ==
    [on |-> FALSE,
     state |-> Empty,     \* What the disk will have.
     leaving |-> {},      \* The writes whose messages may wait for it.
     next |-> {}]         \* Those that may wait for the next record, also if the log drops them.

Trace == Traces[tr]
Line == Trace[l]

SetOf(seq) == {seq[j] : j \in DOMAIN seq}

\* A clock as lines have it: <<node, counter>> of each node that is not at zero.
ClockOf(pairs) ==
    [m \in Node |->
        LET of == {j \in DOMAIN pairs : pairs[j][1] = m}
        IN IF of = {} THEN 0 ELSE pairs[CHOOSE j \in of : TRUE][2]]

TraceFounder == {"n1"}
TraceSpare == UNION {SetOf(Header[j].nodes) : j \in DOMAIN Header} \ TraceFounder
TraceKey == UNION {SetOf(Header[j].keys) : j \in DOMAIN Header}

TraceInit ==
    /\ tr \in DOMAIN Traces /\ l = 1
    /\ Init
    /\ roster = [n \in Node |-> {n}]
    /\ pins = <<>>
    /\ tags = [n \in Node |-> {}]
    /\ writer = [n \in Node |-> NoRecord]

Is(name) ==
    /\ l <= Len(Trace) /\ Line.ev = name
    /\ l' = l + 1 /\ tr' = tr

IsWritten(i) == i \in 1..Len(written)

NoteTag(n, i) ==
    tags' = IF Line.tag = 0 THEN tags ELSE [tags EXCEPT ![n] = @ \cup {<<Line.tag, i>>}]

(***************************************************************************)
(* Clients.                                                                *)
(***************************************************************************)

\* The writes among these that a context has.
InContext(writes, context) ==
    LET clock == ClockOf(context.clock)
        dots == SetOf(context.dots)
    IN {i \in writes : Seen(i, clock) \/ <<written[i].node, written[i].counter>> \in dots}

\* Has a node with this clock seen all of a context?
IsCovered(context, clock) ==
    /\ Covers(clock, ClockOf(context.clock))
    /\ \A d \in SetOf(context.dots) : d[2] <= clock[d[1]]

\* The versions that a write takes the place of, by what it goes by, and all
\* writes of its key that it goes by.
Chosen(n, here) ==
    CASE Line.by = "context" -> InContext(here, Line.context)
      [] Line.by = "share" -> {i \in here : written[i].node = n}
      [] OTHER -> SetOf(Line.replaces)

IsWrite ==
    /\ Is("Write")
    /\ LET n == Line.n
           k == Line.k
           here == Of(mem[n].versions, k)
           replaces == SetOf(Line.replaces)
           over == IF Line.by \in {"context", "share"} THEN Chosen(n, Of(mem[n].applied, k))
                   ELSE replaces
       IN
       /\ IsCovered(Line.context, mem[n].clock)
       /\ Line.tag \notin {known[1] : known \in tags[n]}
       /\ IF Line.by = "all" THEN Put(n, k, Line.deletes, Line.copies)
          ELSE /\ replaces \subseteq here /\ replaces = Chosen(n, here)
               /\ Write(n, k, Line.deletes, Line.copies, replaces, over, {})
               /\ UNCHANGED session
       /\ LET w == written'[Len(written')] IN
          /\ w.counter = Line.counter /\ w.lamport = Line.lamport
          /\ w.replaces = replaces /\ w.past = ClockOf(Line.past)
       /\ NoteTag(n, Len(written'))
    /\ UNCHANGED <<roster, pins, writer>>

\* What a client reads, who has seen what the context says.
IsRead ==
    /\ Is("SessionRead")
    /\ mem[Line.n].ready /\ IsCovered(Line.context, mem[Line.n].clock)
    /\ Of(mem[Line.n].versions, Line.k) = SetOf(Line.versions)
    /\ UNCHANGED <<vars, traceVars>>

\* The same read, if it does not wait for the disk.
IsReadDurable ==
    LET s == disk[Line.n] IN
    /\ Is("ReadDurable")
    /\ s.ready /\ IsCovered(Line.context, s.clock) /\ s.clock = ClockOf(Line.clock)
    /\ Of(s.versions, Line.k) = SetOf(Line.versions)
    /\ UNCHANGED <<vars, traceVars>>

\* An answer that does not wait for the disk shows only what that has.
IsAnswerDurable ==
    /\ Is("AnswerDurable")
    /\ Line.i \in disk[Line.n].applied /\ disk[Line.n].clock = ClockOf(Line.clock)
    /\ UNCHANGED <<vars, traceVars>>

\* An answer that waits for the disk goes by the members of the time when it is decided.
IsHoldAnswer ==
    /\ Is("HoldAnswer") /\ IsWritten(Line.i)
    /\ SetOf(Line.holders) \subseteq Holders(Line.n, Line.i) \cap roster[Line.n]
    /\ Cardinality(SetOf(Line.holders)) >= Line.needed
    /\ UNCHANGED <<vars, traceVars>>

\* A client is told who has its write.  It may have asked another node before,
\* under the same tag, or this one: Answer is of the first time, at the writer.
IsAnswer ==
    /\ Is("Answer")
    /\ LET n == Line.n
           i == Line.i
           holders == SetOf(Line.holders)
       IN
       /\ IsWritten(i) /\ i \in disk[n].applied
       /\ holders \subseteq Holders(n, i) /\ (Line.was_held \/ holders \subseteq roster[n])
       /\ Cardinality(holders) >= Line.needed
       /\ \A m \in holders : i \in disk[m].applied
       /\ IF written[i].node = n /\ i \notin answered THEN Answer(n, i)
          ELSE /\ answered' = answered \cup {i}
               /\ UNCHANGED <<nodes, links, spent, written, session, ghosts>>
    /\ UNCHANGED traceVars

(***************************************************************************)
(* Delivery.                                                               *)
(***************************************************************************)
IsWhatCame(n, i) ==
    /\ IsWritten(i) /\ i \notin mem[n].applied
    /\ written[i].key = Line.k /\ written[i].deletes = Line.deletes

IsNowApplied(n, i) ==
    /\ i \in mem'[n].applied
    /\ NoteTag(n, i)

IsDeliver ==
    /\ Is("Deliver")
    /\ IsWhatCame(Line.n, Line.i)
    /\ Deliver(Line.n, Line.from, Line.i)
    /\ IsNowApplied(Line.n, Line.i)
    /\ UNCHANGED <<roster, pins, writer>>

IsHold ==
    /\ Is("Hold")
    /\ IsWritten(Line.i)
    /\ Deliver(Line.n, Line.from, Line.i)
    /\ Line.i \in waiting'[Line.n]
    /\ UNCHANGED traceVars

IsDeliverWaiting ==
    /\ Is("DeliverWaiting")
    /\ IsWhatCame(Line.n, Line.i)
    /\ DeliverWaiting(Line.n, Line.i)
    /\ IsNowApplied(Line.n, Line.i)
    /\ UNCHANGED <<roster, pins, writer>>

IsHandleAck ==
    /\ Is("HandleAck")
    /\ Covers(disk[Line.peer].clock, ClockOf(Line.clock))
    /\ HandleAckOf(Line.n, Line.peer, ClockOf(Line.clock))
    /\ UNCHANGED traceVars

(***************************************************************************)
(* The log.                                                                *)
(***************************************************************************)
IsCollect ==
    /\ Is("Collect")
    /\ LET done == SetOf(Line.done) IN
       /\ done # {} /\ done \subseteq mem[Line.n].log
       /\ done = {i \in done : roster[Line.n] \subseteq Holders(Line.n, i)}
       /\ Release(Line.n, done)
    /\ UNCHANGED traceVars

IsTrim ==
    /\ Is("Trim")
    /\ SetOf(Line.done) # {} /\ SetOf(Line.done) \subseteq mem[Line.n].log
    /\ Release(Line.n, SetOf(Line.done))
    /\ UNCHANGED traceVars

IsRestart ==
    /\ Is("Restart")
    /\ Release(Line.n, {i \in mem[Line.n].log : written[i].node \in SetOf(Line.writers)})
    /\ UNCHANGED traceVars

(***************************************************************************)
(* State transfer.                                                         *)
(***************************************************************************)
IsPin ==
    /\ Is("Pin")
    /\ Line.n \in Alive /\ mem[Line.n].ready
    /\ pins' = Append(pins, [state |-> mem[Line.n], donor |-> Line.n, to |-> Line.to])
    /\ UNCHANGED <<vars, roster, tags, writer>>

IsBeginSync ==
    /\ Is("BeginSync")
    /\ Line.pin \in DOMAIN pins
    /\ pins[Line.pin].donor = Line.donor /\ pins[Line.pin].to = Line.n
    /\ LET pin == pins[Line.pin].state IN
       /\ pin.clock = ClockOf(Line.clock) /\ pin.lamport = Line.lamport
       /\ Covers(disk[Line.donor].clock, pin.clock)
       /\ BeginSyncOf(Line.n, Line.donor, pin)
    /\ UNCHANGED traceVars

\* A chunk in which several keys have changed is as many lines.
IsMergeChunk ==
    /\ Is("MergeChunk")
    /\ MergeChunk(Line.n, Line.k)
    /\ Of(sync'[Line.n].stage, Line.k) = SetOf(Line.versions)
    /\ UNCHANGED traceVars

\* In all other keys the two states do not differ.
IsMergeRest ==
    /\ Is("MergeRest")
    /\ LET y == sync[Line.n] IN
       /\ y.on
       /\ \A k \in y.missing :
              LET own == Of(y.stage, k)
              IN Join(own, y.base, Of(y.versions, k), y.clock, Seen) = own
    /\ sync' = [sync EXCEPT ![Line.n].missing = {}]
    /\ UNCHANGED <<member, gone, mem, disk, waiting, acked, links, spent, clients, ghosts>>
    /\ UNCHANGED traceVars

IsEndSync ==
    /\ Is("EndSync")
    /\ EndSync(Line.n)
    /\ UNCHANGED traceVars

IsAbandon ==
    /\ Is("Abandon")
    /\ sync' = [sync EXCEPT ![Line.n] = NoSync]
    /\ UNCHANGED <<member, gone, mem, disk, waiting, acked, links, spent, clients, ghosts>>
    /\ UNCHANGED traceVars

(***************************************************************************)
(* The disk, members, and failures.                                        *)
(***************************************************************************)
IsSaveRecord ==
    LET n == Line.n IN
    /\ Is("SaveRecord") /\ ~writer[n].on
    /\ writer' = [writer EXCEPT ![n] =
           [on |-> TRUE, state |-> mem[n], leaving |-> @.next \cup mem[n].log, next |-> {}]]
    /\ UNCHANGED <<vars, roster, pins, tags>>

IsSynced ==
    LET n == Line.n IN
    /\ Is("Sync") /\ writer[n].on
    /\ SyncTo(n, writer[n].state, writer[n].leaving)
    /\ writer' = [writer EXCEPT ![n] = [NoRecord EXCEPT !.next = writer[n].next]]
    /\ UNCHANGED <<roster, pins, tags>>

IsMembers ==
    /\ Is("Members")
    /\ roster' = [roster EXCEPT ![Line.n] = SetOf(Line.members) \cup {Line.n}]
    /\ UNCHANGED <<vars, pins, tags, writer>>

\* Does state s show what the line says?
Agrees(s) ==
    /\ s.clock = ClockOf(Line.clock) /\ s.lamport = Line.lamport /\ s.ready = Line.ready

\* A second start of a node: what was in memory only is gone.
IsCrash ==
    /\ Is("Crash")
    /\ LET n == Line.n
           s == [disk[n] EXCEPT !.told = Zero, !.log = SetOf(Line.log)]
       IN
       /\ Agrees(s) /\ s.versions = SetOf(Line.versions) /\ s.log \subseteq s.applied
       /\ CrashTo(n, s, [sync EXCEPT ![n] = NoSync])
       /\ roster' = [roster EXCEPT ![n] = {n}]
       /\ tags' = [tags EXCEPT ![n] = {known \in @ : known[2] \in s.applied}]
       /\ writer' = [writer EXCEPT ![n] = NoRecord]
    /\ UNCHANGED pins

IsWipe ==
    /\ Is("Wipe")
    /\ WipeTo(Line.n, Line.to, [sync EXCEPT ![Line.n] = NoSync])
    /\ UNCHANGED traceVars

\* As in Wipe, but that nobody is gone.
IsJoin ==
    /\ Is("Join")
    /\ Line.n \in Spare \ member
    /\ member' = member \cup {Line.n}
    /\ sent' = sent \cup UNION {{<<m, Line.n, i>> : i \in disk[m].log} : m \in Alive}
    /\ UNCHANGED <<gone, mem, disk, waiting, acked, sync, flying, spent, clients, ghosts>>
    /\ UNCHANGED traceVars

IsFound ==
    /\ Is("Found")
    /\ Line.n \in Alive /\ ~mem[Line.n].ready
    /\ Keep(Line.n, [mem[Line.n] EXCEPT !.ready = TRUE])
    /\ UNCHANGED <<member, gone, waiting, acked, sync, flying, spent, clients, ghosts>>
    /\ UNCHANGED traceVars

\* The end of a commit, and what the node shows then.  Unless it says that steps
\* wait for a sync, that is all on its disk.
IsShown ==
    /\ Is("State")
    /\ LET n == Line.n
           s == mem[n]
       IN
       /\ n \in Alive
       /\ Agrees(s) /\ s.log = SetOf(Line.log) /\ waiting[n] = SetOf(Line.waiting)
       /\ Cardinality({k \in Key : Of(s.versions, k) # {}}) = Line.keys
       /\ \A j \in DOMAIN Line.held : Of(s.versions, Line.held[j][1]) = SetOf(Line.held[j][2])
       /\ ~Line.unsynced =>
              /\ disk[n].clock = s.clock /\ disk[n].versions = s.versions
              /\ disk[n].lamport = s.lamport /\ disk[n].ready = s.ready
       /\ writer' = [writer EXCEPT ![n].next = @ \cup (s.log \ disk[n].applied)]
    /\ UNCHANGED <<vars, roster, pins, tags>>

Done ==
    /\ l > Len(Trace)
    /\ UNCHANGED <<vars, tr, l, traceVars>>

TraceNext ==
    \/ IsWrite \/ IsRead \/ IsReadDurable \/ IsHoldAnswer \/ IsAnswer \/ IsAnswerDurable
    \/ IsDeliver \/ IsHold \/ IsDeliverWaiting \/ IsHandleAck
    \/ IsCollect \/ IsTrim \/ IsRestart
    \/ IsPin \/ IsBeginSync \/ IsMergeChunk \/ IsMergeRest \/ IsEndSync \/ IsAbandon
    \/ IsSaveRecord \/ IsSynced \/ IsMembers \/ IsCrash \/ IsWipe \/ IsJoin \/ IsFound \/ IsShown
    \/ Done

TraceSpec == TraceInit /\ [][TraceNext]_<<vars, tr, l, traceVars>>

\* A trace leaves no choice, so its place in it tells a state.
View == <<tr, l>>

(***************************************************************************)
(* The invariants of Causal.tla, of the node that the last line is of: no  *)
(* other's state has changed since they were checked of that.  What goes   *)
(* over pairs of writes waits for the end of a commit.                     *)
(***************************************************************************)
Last == IF l = 1 THEN [ev |-> "Init", n |-> "n1"] ELSE Trace[l - 1]
AtRest == Last.ev \in {"State", "Crash"}

TraceDotUnique ==
    AtRest => Cardinality({<<written[i].node, written[i].counter>> : i \in Heard})
              = Cardinality(Heard)

TraceClockWellFormed ==
    \A s \in {mem[Last.n], disk[Last.n]} :
        {<<written[i].node, written[i].counter>> : i \in s.applied} =
            UNION {{<<m, c>> : c \in 1..s.clock[m]} : m \in Node}

TraceNoInvention ==
    \A i \in mem[Last.n].versions : i \in mem[Last.n].applied /\ ~written[i].deletes

TraceCausalDelivery ==
    AtRest => \A i \in mem[Last.n].applied : written[i].before \subseteq mem[Last.n].applied

TraceLamport ==
    Last.ev = "Write" =>
        LET w == written[Len(written)] IN \A j \in w.before : written[j].lamport < w.lamport

TraceSiblingsConcurrent ==
    \A i, j \in mem[Last.n].versions : i \notin written[j].over

TraceNoLostUpdate ==
    AtRest => \A i \in answered : Seen(i, mem[Last.n].clock) => Shows(mem[Last.n], i)

TraceNoResurrection ==
    AtRest => \A i \in mem[Last.n].versions : ~Overwritten(mem[Last.n], i)

TraceConverged ==
    \A m \in Node : mem[m].clock = mem[Last.n].clock => mem[m].versions = mem[Last.n].versions

(***************************************************************************)
(* Of traces with a wrong line: TLC follows each as far as it is right,    *)
(* and must come to no end.                                                *)
(***************************************************************************)
TraceSound ==
    /\ TraceDotUnique /\ TraceClockWellFormed /\ TraceNoInvention /\ AtMostOnceApplied
    /\ TraceCausalDelivery /\ TraceLamport /\ TraceSiblingsConcurrent /\ TraceNoLostUpdate
    /\ AckImpliesStored /\ TraceNoResurrection /\ TraceConverged

TraceEndsEarly == TraceSound => l <= Len(Trace)
=============================================================================
