----------------------------- MODULE Tombstones -----------------------------
(***************************************************************************)
(* How members in broadcast mode compare their stores while they write,    *)
(* and when they drop a tombstone. The implementation is in                *)
(* common/src/modes/broadcast/comparison.rs.                               *)
(*                                                                         *)
(* In a round, each node marks: it copies its store into a cut, and sends  *)
(* a mark. A peer's writes go into the cut until that peer's mark arrives. *)
(* With all marks, the node sends its outcome: the live value of the cut,  *)
(* and its clock at the mark. A node that has equal outcomes of all drops  *)
(* a tombstone up to the lowest of their clocks.                           *)
(*                                                                         *)
(* Abstractions:                                                           *)
(* - There is one key, and one round. Values stand for their hashes.       *)
(* - Links are FIFO, and may lose writes without anybody noticing, as when *)
(*   a writer crashes. Nobody starts, joins or leaves: in the              *)
(*   implementation, each of these abandons the round.                     *)
(* - A repair is one step. It is possible only outside the node's round,   *)
(*   which it would abandon.                                               *)
(* - dropped and lost are ghost variables.                                 *)
(***************************************************************************)
EXTENDS Naturals, Sequences, FiniteSets

CONSTANTS Node, MaxWrites, MaxLosses, Bug

VARIABLES
    store,     \* The entry of the key.
    clock,     \* The Lamport clock.
    phase,     \* "idle", "open" or "ended".
    cut,       \* The entry with all writes from before the marks.
    markClock, \* The clock at the node's mark.
    marked,    \* The nodes whose marks have arrived.
    outcomes,  \* The outcomes that the node has, its own included.
    channel,
    writes,
    lost,
    dropped    \* The versions of all tombstones that were dropped.

vars == <<store, clock, phase, cut, markClock, marked, outcomes, channel, writes, lost, dropped>>
round == <<phase, cut, markClock, marked, outcomes>>

Missing == [version |-> <<0, 0>>, live |-> FALSE]
Less(v, w) == v[1] < w[1] \/ (v[1] = w[1] /\ v[2] < w[2])
Larger(old, new) == IF Less(old.version, new.version) THEN new ELSE old
Max(a, b) == IF a < b THEN b ELSE a
Hash(entry) == IF entry.live THEN entry ELSE Missing
IsTombstone(entry) == ~entry.live /\ entry # Missing

Sent(queues, n, m) ==
    [queues EXCEPT ![n] = [x \in Node |-> IF x = n THEN <<>> ELSE Append(@[x], m)]]
HeadIs(a, b, kind) == channel[a][b] # <<>> /\ Head(channel[a][b]).kind = kind
Taken(a, b) == [channel EXCEPT ![a][b] = Tail(@)]

Init ==
    /\ store = [n \in Node |-> Missing]
    /\ clock = [n \in Node |-> 0]
    /\ phase = [n \in Node |-> "idle"]
    /\ cut = [n \in Node |-> Missing]
    /\ markClock = [n \in Node |-> 0]
    /\ marked = [n \in Node |-> {}]
    /\ outcomes = [n \in Node |-> {}]
    /\ channel = [a \in Node |-> [b \in Node |-> <<>>]]
    /\ writes = 0
    /\ lost = 0
    /\ dropped = {}

Write(n, live) ==
    LET entry == [version |-> <<clock[n] + 1, n>>, live |-> live] IN
    /\ writes < MaxWrites
    /\ live \/ store[n].live
    /\ store' = [store EXCEPT ![n] = entry]
    /\ clock' = [clock EXCEPT ![n] = @ + 1]
    /\ channel' = Sent(channel, n, [kind |-> "write", entry |-> entry])
    /\ writes' = writes + 1
    /\ UNCHANGED <<round, lost, dropped>>

Deliver(b, a) ==
    /\ HeadIs(a, b, "write")
    /\ LET entry == Head(channel[a][b]).entry
           isInCut == phase[b] = "open" /\ a \notin marked[b] /\ Bug # "InFlightIgnored"
       IN
       /\ store' = [store EXCEPT ![b] = Larger(@, entry)]
       /\ clock' = [clock EXCEPT ![b] = Max(@, entry.version[1])]
       /\ cut' = [cut EXCEPT ![b] = IF isInCut THEN Larger(@, entry) ELSE @]
    /\ channel' = Taken(a, b)
    /\ UNCHANGED <<phase, markClock, marked, outcomes, writes, lost, dropped>>

Lose(a, b) ==
    /\ lost < MaxLosses
    /\ HeadIs(a, b, "write")
    /\ channel' = Taken(a, b)
    /\ lost' = lost + 1
    /\ UNCHANGED <<store, clock, round, writes, dropped>>

\* By itself, or because a mark has arrived.
Mark(n) ==
    /\ phase[n] = "idle"
    /\ phase' = [phase EXCEPT ![n] = "open"]
    /\ cut' = [cut EXCEPT ![n] = store[n]]
    /\ markClock' = [markClock EXCEPT ![n] = clock[n]]
    /\ marked' = [marked EXCEPT ![n] = {n}]
    /\ channel' = Sent(channel, n, [kind |-> "mark"])
    /\ UNCHANGED <<store, clock, outcomes, writes, lost, dropped>>

HearMark(b, a) ==
    /\ HeadIs(a, b, "mark") /\ phase[b] = "open"
    /\ marked' = [marked EXCEPT ![b] = @ \cup {a}]
    /\ channel' = Taken(a, b)
    /\ UNCHANGED <<store, clock, phase, cut, markClock, outcomes, writes, lost, dropped>>

End(n) ==
    LET outcome == [from |-> n, hash |-> Hash(cut[n]), clock |-> markClock[n]] IN
    /\ phase[n] = "open" /\ marked[n] = Node
    /\ phase' = [phase EXCEPT ![n] = "ended"]
    /\ outcomes' = [outcomes EXCEPT ![n] = @ \cup {outcome}]
    /\ channel' = Sent(channel, n, [kind |-> "outcome", outcome |-> outcome])
    /\ UNCHANGED <<store, clock, cut, markClock, marked, writes, lost, dropped>>

HearOutcome(b, a) ==
    /\ HeadIs(a, b, "outcome")
    /\ outcomes' = [outcomes EXCEPT ![b] = @ \cup {Head(channel[a][b]).outcome}]
    /\ channel' = Taken(a, b)
    /\ UNCHANGED <<store, clock, phase, cut, markClock, marked, writes, lost, dropped>>

Agree(n) == \A o, p \in outcomes[n] : o.hash = p.hash

DropTombstones(n) ==
    /\ IsTombstone(store[n]) /\ phase[n] = "ended"
    /\ Cardinality(outcomes[n]) = Cardinality(Node) \/ Bug = "AbsentIgnored"
    /\ Agree(n) \/ Bug = "HashIgnored"
    /\ \A o \in outcomes[n] :
           store[n].version[1] <= o.clock \/ (Bug = "OwnClockOnly" /\ o.from # n)
    /\ store' = [store EXCEPT ![n] = Missing]
    /\ dropped' = dropped \cup {store[n].version}
    /\ UNCHANGED <<clock, round, channel, writes, lost>>

\* A chunk follows the donor's earlier messages on their link.
Repair(n, d) ==
    /\ lost > 0 /\ phase[n] # "open" /\ channel[d][n] = <<>>
    /\ Less(store[n].version, store[d].version)
    /\ store' = [store EXCEPT ![n] = store[d]]
    /\ clock' = [clock EXCEPT ![n] = Max(@, clock[d])]
    /\ UNCHANGED <<round, channel, writes, lost, dropped>>

Next ==
    \/ \E n \in Node : Write(n, TRUE) \/ Write(n, FALSE) \/ Mark(n) \/ End(n) \/ DropTombstones(n)
    \/ \E a, b \in Node : Deliver(a, b) \/ Lose(a, b) \/ HearMark(a, b) \/ HearOutcome(a, b)
    \/ \E a, b \in Node : Repair(a, b)
    \/ (\A n \in Node : phase[n] = "ended") /\ UNCHANGED vars

Spec == Init /\ [][Next]_vars

\* No dropped delete is undone: once a tombstone is dropped anywhere, no node has
\* an older value, then or later.
NoResurrection ==
    \A n \in Node, version \in dropped : store[n].live => Less(version, store[n].version)

\* Writes in flight and dropped tombstones never look like a difference.
NoFalseAlarm == lost = 0 => \A n \in Node : Agree(n)

\* Witnesses.
NeverDropped == dropped = {}
NeverDiffered == \A n \in Node : Agree(n)
=============================================================================
