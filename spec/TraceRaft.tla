----------------------------- MODULE TraceRaft -----------------------------
(***************************************************************************)
(* Trace validation of Lab 3: is what the nodes did in raft mode a         *)
(* behaviour of Raft.tla?                                                  *)
(*                                                                         *)
(* tests/src/trace/raft.rs converts trace lines into the steps in          *)
(* TraceData.tla. A step that no action allows is a deadlock. Most steps   *)
(* are the action of Raft.tla with the same name. Lines carry the index,   *)
(* term and hash of entries, so a different entry at the same index is     *)
(* detected when it is sent, at the end of each log, and in the whole log  *)
(* after a restart. After each step the node reports its state             *)
(* (RaftState), which must match TLC's. Nodes that have applied the same   *)
(* index must report the same state hash.                                  *)
(*                                                                         *)
(* Besides the invariants in TraceRaft.cfg, the steps themselves check     *)
(* that term, vote and entries are on the sender's disk before they are    *)
(* received (PersistBeforeReply), and that only a quorum elects, commits   *)
(* and confirms a read.                                                    *)
(*                                                                         *)
(* The converter looks ahead to learn which messages are ever received,    *)
(* and which snapshots reach the disk. A node traces a step before it is   *)
(* on disk, so after a crash it must find either its last synced group or  *)
(* the running one. A driver that waits for its disk (Effects::commit)     *)
(* reports no BeginSync, so the converter inserts one before each Sync.    *)
(* The recorded traces are of that kind.                                   *)
(*                                                                         *)
(* Departures from Raft.tla, and why they are safe:                        *)
(* - Every node is in Slow. A sync may change nothing in the model: it     *)
(*   only saves the commit index, or rewrites entries.                     *)
(* - Crash: a received snapshot may be on disk before the node has         *)
(*   processed it. It is a prefix of the committed log.                    *)
(* - A message is kept in `mail` under its number, from when it is sent    *)
(*   until it is received for the last time, and not in a growing set.     *)
(* - An answer may acknowledge less than it could. It is checked against   *)
(*   everything that was received in the term.                             *)
(* - Several reads may wait at a leader, each like the one of Raft.tla,    *)
(*   and rounds may begin without reads.                                   *)
(* - A follower whose snapshot reaches beyond a message says so. The       *)
(*   snapshot is committed, and therefore in the leader's log.             *)
(* - A node keeps more of its log than its snapshot needs, so a message    *)
(*   may begin before `base`.                                              *)
(* - HearTerm: any node that hears of a later term adopts it, including a  *)
(*   follower.                                                             *)
(* - GiveUp: a leader steps down without a later term, because it hears    *)
(*   from no majority or was removed. It then only does less.              *)
(* - ApplyTo is Apply, several times.                                      *)
(* - InstallSnapshot: the sender need not be the leader, since any         *)
(*   snapshot is a prefix of the committed log. A node writes its own      *)
(*   snapshots in the background; one that never reached the disk counts   *)
(*   as not taken.                                                         *)
(* - HandleFed: an observer takes committed entries from any member, and   *)
(*   may acknowledge them to the leader, whose log has them all.           *)
(* - A node that asked to join but never became a member may be removed    *)
(*   for good. That changes no majority.                                   *)
(*                                                                         *)
(* Not checked:                                                            *)
(* - Pre-votes, check-quorum, leadership transfers and timeouts are not    *)
(*   steps, because they change no variable of Raft.tla.                   *)
(* - Forwarded requests and sessions. The simulator checks those.          *)
(* - The contents of a snapshot, except for the hash at the next Apply.    *)
(* - A sync that counts for entries that have replaced its own (the mutant *)
(*   StaleCompletion) is rare, so a small sample of traces may miss it.    *)
(***************************************************************************)
EXTENDS Raft, TraceData

VARIABLES
    tr,       \* Which of the traces.
    l,        \* Its next step.
    mail,     \* Messages on their way, by number.
    waiting,  \* Leader -> the reads that wait.
    states    \* Index -> a hash of the state there.

aux == <<mail, waiting, states>>

Founder == "n1"
TraceNode == UNION {Range(Header[i].nodes) : i \in 1..Len(Header)}
TraceVoters == {Founder}

Step == Traces[tr][l]
Is(name) == l <= Len(Traces[tr]) /\ Step.ev = name

\* A cluster is founded by a node whose log has one entry: that it votes.  The
\* entry needs nobody's vote, and is made again if it was not saved.
First == Change(1, FirstConfig)
At(n, there, else) == IF n = Founder THEN there ELSE else

TraceInit ==
    /\ tr \in 1..Len(Traces) /\ l = 1
    /\ InitWith([n \in Node |-> At(n, 1, 0)], [n \in Node |-> Nobody],
                [n \in Node |-> At(n, <<First>>, <<>>)])
    /\ role = [n \in Node |-> "follower"]
    /\ commit = [n \in Node |-> At(n, 1, 0)] /\ applied = commit
    /\ match = [n \in Node |-> NoMatch]
    /\ read = [n \in Node |-> NoRead] /\ replies = {}
    /\ leaders = {} /\ committed = <<[entry |-> First, by |-> 1]>>
    /\ mail = <<>>
    /\ waiting = [n \in Node |-> {}]
    /\ states = <<>>

(***************************************************************************)
(* What a step tells of logs and messages.                                 *)
(***************************************************************************)

\* Has s these entries behind `prev`, and that one there?  Not with \A: in an
\* action, TLC needs stack for each element of that.
Carries(s, e) ==
    /\ e.prev + Len(e.entries) <= Len(s)
    /\ TermAt(s, e.prev) = e.prev_term
    /\ {i \in 1..Len(e.entries) : \/ s[e.prev + i].term # e.entries[i].term
                                  \/ s[e.prev + i].request # e.entries[i].request} = {}

Post(number, m) == mail' = (number :> m) @@ mail

Taken(e) ==
    mail' = IF e.is_last THEN [k \in DOMAIN mail \ {e.message} |-> mail[k]] ELSE mail

\* n is in another term, or no leader: what it knew as one is gone.
Forget(n) ==
    /\ waiting' = [waiting EXCEPT ![n] = {}]
    /\ UNCHANGED <<mail, states>>

(***************************************************************************)
(* Terms and elections.                                                    *)
(***************************************************************************)
HearTerm(n, t) ==
    /\ up[n] /\ t > term[n] /\ \E x \in Node : SavedTerm(x) >= t
    /\ Follow(n, t)
    /\ voted' = [voted EXCEPT ![n] = Nobody]
    /\ UNCHANGED <<log, durable, base, writer, up, commit, applied, messages, crashes, ghosts>>

GiveUp(n) ==
    /\ up[n] /\ role[n] # "follower"
    /\ Follow(n, term[n])
    /\ UNCHANGED <<voted, log, durable, base, writer, up, commit, applied, messages,
                   crashes, ghosts>>

TraceUpdateTerm ==
    LET n == Step.n IN
    /\ Is("UpdateTerm")
    /\ StepDown(n) \/ HearTerm(n, Step.term)
    /\ term'[n] = Step.term
    /\ Forget(n)

TraceStepDown ==
    LET n == Step.n IN
    /\ Is("StepDown")
    /\ CASE role[n] = "follower" -> UNCHANGED vars
         [] IsRemoved(n) -> StepDown(n) /\ term' = term
         [] OTHER -> GiveUp(n)
    /\ Forget(n)

TraceBecomeCandidate ==
    LET n == Step.n IN
    /\ Is("BecomeCandidate")
    /\ BecomeCandidate(n)
    /\ term'[n] = Step.term /\ Len(log[n]) = Step.last /\ LastTerm(log[n]) = Step.last_term
    /\ Forget(n)

TraceHandleRequestVote ==
    LET n == Step.n
        ballot == {b \in ballots : b.src = Step.from /\ b.term = Step.asked}
        vote == [src |-> n, dst |-> Step.from, term |-> Step.asked]
        asked == \E b \in ballot : HandleRequestVote(n, b)
        newer == Step.asked > term[n]
    IN
    /\ Is("HandleRequestVote")
    /\ ballot # {} /\ HasLeft(Step.from, Step.asked, Step.from)
    /\ CASE Step.granted /\ vote \in votes ->
              term[n] = Step.asked /\ voted[n] = Step.from /\ UNCHANGED vars
         [] Step.granted /\ vote \notin votes -> asked /\ voted'[n] = Step.from
         [] ~Step.granted /\ newer -> asked /\ voted'[n] = Nobody
         [] ~Step.granted /\ ~newer ->
              /\ \A b \in ballot :
                     \/ b.term < term[n] \/ voted[n] \notin {Nobody, b.src}
                     \/ ~UpToDate(b.lastTerm, b.last, n)
              /\ UNCHANGED vars
    /\ IF newer THEN Forget(n) ELSE UNCHANGED aux

\* The vote was on the voter's disk before it came.
TraceHandleVote ==
    /\ Is("HandleVote")
    /\ [src |-> Step.from, dst |-> Step.n, term |-> Step.term] \in votes
    /\ HasLeft(Step.from, Step.term, Step.n)
    /\ UNCHANGED <<vars, aux>>

TraceBecomeLeader ==
    /\ Is("BecomeLeader") /\ term[Step.n] = Step.term
    /\ BecomeLeader(Step.n)
    /\ UNCHANGED aux

(***************************************************************************)
(* Replication.                                                            *)
(***************************************************************************)
TracePropose ==
    LET n == Step.n IN
    /\ Is("Propose")
    /\ term[n] = Step.term /\ Len(log[n]) + 1 = Step.index
    /\ Propose(n, Step.request)
    /\ UNCHANGED aux

\* SendAppend, but for where the message is put.
TraceSendAppend ==
    LET n == Step.n IN
    /\ Is("SendAppend")
    /\ Leads(n) /\ term[n] = Step.term /\ commit[n] = Step.commit
    /\ Carries(log[n], Step)
    /\ read[n].round <= Step.round
    /\ read' = [read EXCEPT ![n].round = Step.round]
    /\ Post(Step.message, [AppendOf(n) EXCEPT !.round = Step.round])
    /\ UNCHANGED <<disk, up, commit, applied, role, match, messages, crashes, ghosts>>
    /\ UNCHANGED <<waiting, states>>

TraceHandleAppend ==
    LET n == Step.n
        m == mail[Step.message]
    IN
    /\ Is("HandleAppend") /\ Step.message \in DOMAIN mail
    /\ m.src = Step.from /\ m.term = Step.term /\ SavedTerm(m.src) >= m.term
    /\ Step.ok = Fits(n, m, Step.prev)
    /\ TakeAppend(n, m, Step.prev, Step.last)
    /\ waiting' = [waiting EXCEPT ![n] = {}]
    /\ Taken(Step)
    /\ UNCHANGED states

CommittedUpTo(last) == [i \in 1..last |-> committed[i].entry] \o <<>>

\* An observer takes entries from its feeder.  They must be committed, and it
\* must not stay in a term before theirs.
TraceHandleFed ==
    LET n == Step.n
        mine == log[n]
        theirs == CommittedUpTo(Len(committed))
        last == Step.last
        conflict == \E i \in 1..Min(last, Len(mine)) : mine[i].term # theirs[i].term
        written == IF conflict \/ last > Len(mine) THEN Prefix(theirs, last) ELSE mine
        same == IF conflict THEN Common(mine, written) ELSE Len(mine)
    IN
    /\ Is("HandleFed")
    /\ up[n] /\ n \notin VotersAt(n) /\ term[n] >= Step.term
    /\ Carries(theirs, Step) /\ Fits(n, [log |-> theirs], Step.prev)
    /\ last <= Max(Step.prev + Len(Step.entries), commit[n])
    /\ last > 0 => committed[last].by <= term[n]
    /\ log' = [log EXCEPT ![n] = written]
    /\ durable' = [durable EXCEPT ![n] = Min(@, same)]
    /\ KeepOnly(n, same)
    /\ commit' = [commit EXCEPT ![n] = Max(@, last)]
    /\ UNCHANGED <<term, voted, base, saved, owed, up, applied, role, match, read,
                   messages, crashes, ghosts>>
    /\ UNCHANGED aux

TraceSendAppended ==
    LET n == Step.n
        o == owed[n]
        m == [src |-> n, dst |-> Step.to, term |-> Step.term, ok |-> Step.ok,
              match |-> Step.index, round |-> Step.round]
        certain == IF Step.fed THEN commit[n] ELSE Min(base[n], commit[n])
    IN
    /\ Is("SendAppended")
    /\ MayAnswer(n) /\ o.term = Step.term /\ o.to = Step.to /\ Step.round <= o.round
    /\ IF Step.ok THEN Step.index <= Min(Max(o.match, certain), durable[n])
       ELSE o.refused
    /\ owed' = [owed EXCEPT ![n].refused = @ /\ Step.ok]
    /\ IF Step.message = 0 THEN UNCHANGED mail ELSE Post(Step.message, m)
    /\ UNCHANGED <<term, voted, log, durable, base, saved, syncing, memory, messages,
                   crashes, ghosts>>
    /\ UNCHANGED <<waiting, states>>

TraceHandleAppended ==
    LET n == Step.n
        m == mail[Step.message]
        ack(r) == IF m.round >= r.round THEN [r EXCEPT !.acks = @ \cup {m.src}] ELSE r
    IN
    /\ Is("HandleAppended") /\ Step.message \in DOMAIN mail
    /\ m.src = Step.from /\ m.ok = Step.ok /\ m.match = Step.index /\ m.round = Step.round
    /\ TakeAppended(n, m)
    /\ waiting' = [waiting EXCEPT ![n] = {ack(r) : r \in @}]
    /\ Taken(Step)
    /\ UNCHANGED states

TraceAdvanceCommit ==
    /\ Is("AdvanceCommit")
    /\ AdvanceCommit(Step.n) /\ commit'[Step.n] = Step.index
    /\ UNCHANGED aux

ApplyTo(n, i) ==
    /\ up[n] /\ applied[n] < i /\ i <= commit[n]
    /\ applied' = [applied EXCEPT ![n] = i]
    /\ UNCHANGED <<disk, up, commit, role, match, read, messages, crashes, ghosts>>

\* All who have applied as much have the same state.
TraceApply ==
    /\ Is("Apply")
    /\ ApplyTo(Step.n, Step.index)
    /\ IF Step.index \in DOMAIN states
       THEN states[Step.index] = Step.hash /\ UNCHANGED states
       ELSE states' = (Step.index :> Step.hash) @@ states
    /\ UNCHANGED <<mail, waiting>>

\* A node that has started applies what its disk says was committed.
TraceReplay ==
    /\ Is("Replay")
    /\ ApplyTo(Step.n, Step.index)
    /\ UNCHANGED aux

(***************************************************************************)
(* Reads: BeginRead and ServeRead, of one of those that wait.              *)
(***************************************************************************)
TraceBeginRead ==
    LET n == Step.n
        r == [open |-> TRUE, round |-> Step.round, index |-> commit[n], acks |-> {},
              floor |-> Len(committed)]
    IN
    /\ Is("BeginRead")
    /\ Leads(n) /\ commit[n] = Step.index /\ Step.round > read[n].round
    /\ TermAt(log[n], commit[n]) = term[n]
    /\ waiting' = [waiting EXCEPT ![n] = @ \cup {r}]
    /\ read' = [read EXCEPT ![n].round = Step.round]
    /\ UNCHANGED <<disk, up, commit, applied, role, match, messages, crashes, ghosts>>
    /\ UNCHANGED <<mail, states>>

TraceServeRead ==
    LET n == Step.n IN
    /\ Is("ServeRead")
    /\ Leads(n)
    /\ \E r \in waiting[n] :
           /\ r.round = Step.round /\ r.index = Step.index
           /\ IsQuorum(r.acks \cup {n}, VotersAt(n))
           /\ applied[n] >= r.index
           /\ waiting' = [waiting EXCEPT ![n] = @ \ {r}]
           /\ served' = {[floor |-> r.floor, index |-> applied[n], term |-> term[n],
                          round |-> r.round]}
    /\ UNCHANGED <<disk, memory, messages, crashes, leaders, committed>>
    /\ UNCHANGED <<mail, states>>

(***************************************************************************)
(* Snapshots, members, disks.                                              *)
(***************************************************************************)
TraceTakeSnapshot ==
    /\ Is("TakeSnapshot")
    /\ TakeSnapshot(Step.n) /\ base'[Step.n] = Step.index
    /\ UNCHANGED aux

TraceInstallSnapshot ==
    LET n == Step.n
        last == Step.last
        agrees == last <= Len(log[n]) /\ TermAt(log[n], last) = Step.last_term
        kept == IF agrees THEN SubSeq(log[n], last + 1, Len(log[n])) ELSE <<>>
        newer == Step.last_term > term[n]
    IN
    /\ Is("InstallSnapshot")
    /\ up[n] /\ commit[n] < last /\ last <= Len(committed)
    /\ committed[last].entry.term = Step.last_term
    /\ log' = [log EXCEPT ![n] = CommittedUpTo(last) \o kept]
    /\ durable' = [durable EXCEPT ![n] = IF agrees THEN Max(@, last) ELSE last]
    /\ KeepOnly(n, last + Len(kept))
    /\ base' = [base EXCEPT ![n] = last]
    /\ commit' = [commit EXCEPT ![n] = last]
    /\ applied' = [applied EXCEPT ![n] = last]
    /\ IF newer THEN Obey(n, [term |-> Step.last_term])
       ELSE UNCHANGED <<term, voted, role, match, read>>
    /\ UNCHANGED <<saved, owed, up, messages, crashes, ghosts>>
    /\ waiting' = [waiting EXCEPT ![n] = IF newer THEN {} ELSE @]
    /\ UNCHANGED <<mail, states>>

TraceProposeConfiguration ==
    LET n == Step.n
        before == ConfigOf(log[n])
        stranger == Step.removed \in Node \ (Members(before) \cup before.removed)
        may == IF stranger THEN {Remove(before, Step.removed)} ELSE Successors(before)
    IN
    /\ Is("ProposeConfiguration") /\ Len(log[n]) + 1 = Step.index
    /\ \E c \in may :
           /\ c.voters = Range(Step.voters) /\ Members(c) = Range(Step.members)
           /\ IF stranger THEN ChangeTo(n, c) ELSE ProposeConfiguration(n, c)
    /\ UNCHANGED aux

TraceBeginSync == Is("BeginSync") /\ StartSync(Step.n) /\ UNCHANGED aux

\* Is this the term, the vote and the end of the log that the step tells?
IsTold(t, vote, s) ==
    t = Step.term /\ vote = Step.voted /\ Len(s) = Step.last /\ LastTerm(s) = Step.last_term

TraceSync ==
    LET image == syncing[Step.n].image IN
    /\ Is("Sync")
    /\ Sync(Step.n) /\ IsTold(image.term, image.voted, image.log)
    /\ UNCHANGED aux

\* What the next process finds tells whether the running group got to the disk.
TraceCrash ==
    LET n == Step.n IN
    /\ Is("Crash") /\ Step.base \in base[n]..Len(committed)
    /\ \E image \in Images(n) : CrashTo(n, image, CommittedUpTo(Step.base))
    /\ IsTold(term'[n], voted'[n], log'[n]) /\ commit'[n] = Step.commit
    /\ Forget(n)

\* What a process finds is what the one before has left.
Found(n) ==
    /\ term[n] = Step.term /\ voted[n] = Step.voted
    /\ Len(log[n]) = Step.prev + Len(Step.entries) /\ Carries(log[n], Step)
    /\ base[n] = Step.base /\ commit[n] = Step.commit
    /\ log[n] # <<>> =>
           LET c == ConfigOf(log[n]) IN
           c.voters = Range(Step.voters) /\ Members(c) = Range(Step.members)

TraceBegin == Is("Begin") /\ Found(Step.n) /\ UNCHANGED <<vars, aux>>

TraceRestart ==
    LET n == Step.n IN
    /\ Is("Restart")
    /\ Found(n) /\ Restart(n)
    /\ UNCHANGED aux

\* What the node was at the end of what it did.  Raft.tla knows no pre-votes,
\* and has a snapshot on the disk as soon as it is taken.
TraceRaftState ==
    LET n == Step.n IN
    /\ Is("RaftState")
    /\ up[n] /\ term[n] = Step.term /\ voted[n] = Step.voted
    /\ IF Step.role = "pre_candidate" THEN role[n] # "leader" ELSE role[n] = Step.role
    /\ Len(log[n]) = Step.last /\ LastTerm(log[n]) = Step.last_term
    /\ IF Step.holds = "nil" THEN TRUE ELSE Step.holds = log[n][Step.last].request
    /\ commit[n] = Step.commit /\ applied[n] = Step.applied
    /\ base[n] >= Step.base /\ durable[n] >= Step.durable
    /\ UNCHANGED <<vars, aux>>

Done == l > Len(Traces[tr]) /\ UNCHANGED <<vars, aux, tr, l>>

TraceNext ==
    \/ /\ \/ TraceUpdateTerm \/ TraceStepDown \/ TraceBecomeCandidate
          \/ TraceHandleRequestVote \/ TraceHandleVote \/ TraceBecomeLeader
          \/ TracePropose \/ TraceSendAppend \/ TraceHandleAppend \/ TraceHandleFed
          \/ TraceSendAppended \/ TraceHandleAppended \/ TraceAdvanceCommit
          \/ TraceApply \/ TraceReplay \/ TraceBeginRead \/ TraceServeRead
          \/ TraceTakeSnapshot \/ TraceInstallSnapshot \/ TraceProposeConfiguration
          \/ TraceBeginSync \/ TraceSync \/ TraceCrash \/ TraceBegin \/ TraceRestart
          \/ TraceRaftState
       /\ l' = l + 1 /\ tr' = tr
    \/ Done

TraceSpec == TraceInit /\ [][TraceNext]_<<vars, aux, tr, l>>

\* A trace leaves no choice, so its place in it tells a state.
View == <<tr, l>>

(***************************************************************************)
(* The invariants of Raft.tla, each looked at when it may come to break,   *)
(* and for the node that has moved.                                        *)
(***************************************************************************)
Before == Traces[tr][l - 1]
Was(names) == l > 1 /\ Before.ev \in names
Moved == IF l > 1 THEN {Before.n} ELSE {}

Writes == {"HandleAppend", "HandleFed", "Propose", "BecomeLeader", "ProposeConfiguration",
           "InstallSnapshot", "Crash"}

TraceElectionSafety == Was({"BecomeLeader"}) => ElectionSafety

TraceOneVotePerTerm == Was({"BecomeCandidate", "HandleRequestVote"}) => OneVotePerTerm

\* The last place where two logs have the same term: before it, all is the same.
TraceLogMatching ==
    Was(Writes) =>
        \A a \in Moved, b \in Node :
            LET same == Common(log[a], log[b]) IN Prefix(log[a], same) = Prefix(log[b], same)

TraceLeaderCompleteness == Was({"BecomeLeader", "AdvanceCommit"}) => LeaderCompleteness

TraceStateMachineSafety ==
    Was(Writes \cup {"AdvanceCommit"}) =>
        \A n \in Moved : commit[n] <= Len(committed) /\ \A i \in 1..commit[n] : Has(n, i)

\* By LogMatching, a disk with the last committed entry has all of them.
TraceAckedDurable ==
    Was({"AdvanceCommit", "HandleAppend", "HandleFed", "InstallSnapshot", "Crash"}) =>
        IsSafe(Len(committed), Agreed.voters)

TraceConfigQuorumsOverlap ==
    Was({"BecomeLeader", "ProposeConfiguration"}) => ConfigQuorumsOverlap

TraceOneUncommittedConfigChange ==
    Was({"ProposeConfiguration", "HandleAppend", "HandleFed"}) => OneUncommittedConfigChange

\* For traces with a wrong line, many in one run (TraceRaftCorrupted.cfg): each
\* must end early, or break an invariant.
TraceSound ==
    /\ TraceElectionSafety /\ TraceOneVotePerTerm /\ TraceLogMatching
    /\ TraceLeaderCompleteness /\ TraceStateMachineSafety
    /\ CommitWithinLog /\ AppliedWithinCommit /\ TraceAckedDurable
    /\ TraceConfigQuorumsOverlap /\ TraceOneUncommittedConfigChange /\ NoStaleRead
TraceEndsEarly == TraceSound => l <= Len(Traces[tr])
=============================================================================
