---------------------------- MODULE Replacement ----------------------------
(***************************************************************************)
(* A voter loses its disk, and an empty node of its name replaces it. The  *)
(* leader may also be wrong, and replace a voter that still runs.          *)
(*                                                                         *)
(* Raft is reduced to atomic elections, and to copying whole logs. Each    *)
(* entry stands for a write, and names the voters. The implementation is   *)
(* in common/src/modes/raft/leadership/join_requests.rs.                   *)
(***************************************************************************)
EXTENDS Naturals, Sequences, FiniteSets

CONSTANTS Others, Old, New, \* ids; the last two have the same name
          MaxTerm, Bug

VARIABLES log, term, leaders,
          wiped,       \* whether Old has lost its disk
          acknowledged \* the logs that a leader has committed
vars == <<log, term, leaders, wiped, acknowledged>>

Ids == Others \cup {Old, New}
Alive == IF wiped /\ Bug # "KeepsIdentity" THEN Ids \ {Old} ELSE Ids
Entry(t, voters) == [term |-> t, voters |-> voters]
Last(n) == IF log[n] = <<>> THEN Entry(0, Others \cup {Old}) ELSE log[n][Len(log[n])]
Voters(n) == Last(n).voters
IsMajority(nodes, n) == 2 * Cardinality(nodes \cap Voters(n)) > Cardinality(Voters(n))
IsUpToDate(n, m) == \/ Last(n).term > Last(m).term
                    \/ Last(n).term = Last(m).term /\ Len(log[n]) >= Len(log[m])

Init == /\ log = [n \in Ids |-> <<>>] /\ term = [n \in Ids |-> 0]
        /\ leaders = {} /\ wiped = FALSE /\ acknowledged = {}

Elect(n, votes, t) ==
    /\ n \in votes /\ votes \subseteq Voters(n) /\ IsMajority(votes, n)
    /\ \A m \in votes : term[m] < t /\ IsUpToDate(n, m)
    /\ term' = [m \in Ids |-> IF m \in votes THEN t ELSE term[m]]
    /\ leaders' = (leaders \ votes) \cup {n}
    /\ log' = [log EXCEPT ![n] = Append(@, Entry(t, Voters(n)))]
    /\ UNCHANGED <<wiped, acknowledged>>

Replicate(n, m) ==
    /\ m # n /\ term[m] <= term[n] /\ (m = New => Old \notin Voters(n))
    /\ log' = [log EXCEPT ![m] = log[n]] /\ term' = [term EXCEPT ![m] = term[n]]
    /\ leaders' = leaders \ {m}
    /\ UNCHANGED <<wiped, acknowledged>>

Commit(n) ==
    /\ IsMajority({m \in Ids : log[m] = log[n]}, n)
    /\ acknowledged' = acknowledged \cup {log[n]}
    /\ UNCHANGED <<log, term, leaders, wiped>>

\* One change at a time, each after a commit in the leader's own term.
Configure(n, voters) ==
    /\ log[n] \in acknowledged
    /\ log' = [log EXCEPT ![n] = Append(@, Entry(term[n], voters))]
    /\ UNCHANGED <<term, leaders, wiped, acknowledged>>

RemoveNamesake(n) ==
    /\ n # Old /\ Old \in Voters(n)
    /\ Configure(n, CASE Bug = "InheritsVote" -> Others \cup {New}
                      [] Bug = "NoMajority" -> {n}
                      [] OTHER -> Others)

PromoteSuccessor(n) == Voters(n) = Others /\ Configure(n, Others \cup {New})

Wipe == /\ ~wiped /\ wiped' = TRUE /\ leaders' = leaders \ {Old}
        /\ log' = [log EXCEPT ![Old] = <<>>] /\ term' = [term EXCEPT ![Old] = 0]
        /\ UNCHANGED acknowledged

Done == (\E n \in Ids : term[n] = MaxTerm) /\ UNCHANGED vars

Next == \/ Wipe \/ Done
        \/ \E n \in Alive, votes \in SUBSET Alive, t \in 1..MaxTerm : Elect(n, votes, t)
        \/ \E n \in leaders : \/ Commit(n) \/ RemoveNamesake(n) \/ PromoteSuccessor(n)
                              \/ \E m \in Alive : Replicate(n, m)
Spec == Init /\ [][Next]_vars

IsPrefix(s, t) == Len(s) <= Len(t) /\ s = SubSeq(t, 1, Len(s))
ReplacementKeepsWrites ==
    \A done \in acknowledged, n \in leaders : term[n] >= done[Len(done)].term => IsPrefix(done, log[n])
NeverReplaced == ~(wiped /\ New \in leaders)
=============================================================================
