------------------------------- MODULE Lease -------------------------------
(***************************************************************************)
(* One unlogged lease. Voters remember its renewals in memory, and a       *)
(* leader ends it with an entry.                                           *)
(*                                                                         *)
(* Raft is reduced to its guarantees: a majority elects a leader, only the *)
(* latest leader commits, and its successor may inherit its proposal. A    *)
(* deposed leader goes on until it hears of a later term. Times are ages   *)
(* up to TTL, so a behavior may last for any time. The implementation is   *)
(* in common/src/modes/raft/leadership/leases.rs.                          *)
(***************************************************************************)
EXTENDS Naturals, FiniteSets

CONSTANTS Node, TTL, MaxTerm, MaxChanges, Bug

VARIABLES term,     \* of each node; durable
          age,      \* the time since the last renewal that each node remembers
          office,   \* what each node has as a leader
          voters, changes,
          ended,    \* whether the expiry is committed
          promised, \* how long a client may still rely on the lease
          idle      \* the time since anything but an election has happened
vars == <<term, age, office, voters, changes, ended, promised, idle>>

Min(a, b) == IF a < b THEN a ELSE b
Older(a) == Min(a + 1, TTL)
Less(a) == IF a > 0 THEN a - 1 ELSE 0

Follower == [voters |-> {},       \* as this leader knows them
             recalled |-> {},     \* who has answered its recall, until it has a deadline
             left |-> 0,          \* the time to the deadline, or the longest in the answers
             remembered |-> {},   \* who has acknowledged the open renewal
             promise |-> 0,       \* what that renewal would promise
             proposed |-> FALSE]  \* whether its log has the expiry

Leads(n) == office[n].voters # {}
Latest == CHOOSE t \in {term[n] : n \in Node} : \A n \in Node : term[n] <= t
IsMajority(some, all) == 2 * Cardinality(some \cap all) > Cardinality(all)
HasDeadline(n) == Leads(n) /\ office[n].recalled = {}

Init == /\ term = [n \in Node |-> 1] /\ age = [n \in Node |-> 0]
        /\ office = [n \in Node |-> IF n = 1 THEN [Follower EXCEPT !.voters = Node, !.left = TTL]
                                    ELSE Follower]
        /\ voters = Node /\ changes = 0 /\ ended = FALSE /\ promised = TTL /\ idle = 0

Tick ==
    /\ age' = [n \in Node |-> Older(age[n])]
    /\ office' = [n \in Node |-> [office[n] EXCEPT !.left = Less(@), !.promise = Less(@)]]
    /\ promised' = Less(promised) /\ idle' = Older(idle)
    /\ UNCHANGED <<term, voters, changes, ended>>

\* A renewal that follows the expiry in the log is refused.
Renew(n) ==
    /\ Leads(n) /\ (~office[n].proposed \/ Bug = "RenewsAfterProposal")
    /\ office' = [office EXCEPT ![n].recalled = {}, ![n].left = TTL,
                                ![n].remembered = {n}, ![n].promise = TTL]
    /\ age' = [age EXCEPT ![n] = 0] /\ idle' = 0
    /\ UNCHANGED <<term, voters, changes, ended, promised>>

Remember(n, v) ==
    /\ office[n].remembered # {} /\ v \in office[n].voters \ office[n].remembered
    /\ term[v] <= term[n] \/ Bug = "HearsFormerLeader"
    /\ office' = [office EXCEPT ![n].remembered = @ \cup {v}]
    /\ age' = [age EXCEPT ![v] = 0] /\ idle' = 0
    /\ UNCHANGED <<term, voters, changes, ended, promised>>

Confirm(n) ==
    /\ IsMajority(office[n].remembered, office[n].voters) \/ Bug = "NoMajority"
    /\ promised' = IF office[n].promise > promised THEN office[n].promise ELSE promised
    /\ office' = [office EXCEPT ![n].remembered = {}, ![n].promise = 0]
    /\ UNCHANGED <<term, age, voters, changes, ended, idle>>

\* The nodes in `some` are in term t, in which n leads with this office.
Follow(some, t, n, its) ==
    /\ term' = [v \in Node |-> IF v \in some THEN t ELSE term[v]]
    /\ office' = [v \in Node |-> IF v = n THEN its ELSE IF v \in some THEN Follower ELSE office[v]]

Elect(n, quorum) ==
    /\ Latest < MaxTerm /\ n \in quorum /\ IsMajority(quorum, voters)
    /\ \E inherits \in {ended} \cup {ended \/ office[v].proposed : v \in {w \in Node : term[w] = Latest}} :
        Follow(quorum, Latest + 1, n,
               [Follower EXCEPT !.voters = voters, !.recalled = {n}, !.proposed = inherits])
    /\ age' = IF Bug = "ElectionRenews" THEN [age EXCEPT ![n] = 0] ELSE age
    /\ UNCHANGED <<voters, changes, ended, promised, idle>>

Longer(left, v) == TTL - Min(TTL - left, age[v])

Recall(n, v) ==
    /\ office[n].recalled # {} /\ v \in office[n].voters \ office[n].recalled /\ term[v] <= term[n]
    /\ Follow({v}, term[n], n, [office[n] EXCEPT !.recalled = @ \cup {v}, !.left = Longer(@, v)])
    /\ UNCHANGED <<age, voters, changes, ended, promised, idle>>

Conclude(n) ==
    /\ office[n].recalled # {}
    /\ IsMajority(office[n].recalled, office[n].voters) \/ Bug = "NoRecall"
    /\ office' = [office EXCEPT ![n].recalled = {}, ![n].left = Longer(@, n)]
    /\ UNCHANGED <<term, age, voters, changes, ended, promised, idle>>

ProposeExpiry(n) ==
    /\ HasDeadline(n) /\ office[n].left = 0
    /\ office' = [office EXCEPT ![n].proposed = TRUE]
    /\ UNCHANGED <<term, age, voters, changes, ended, promised, idle>>

CommitExpiry(n) ==
    /\ office[n].proposed /\ term[n] = Latest /\ ended' = TRUE
    /\ UNCHANGED <<term, age, office, voters, changes, promised, idle>>

Restart(n) ==
    /\ age' = [age EXCEPT ![n] = IF Bug = "RestartForgets" THEN TTL ELSE 0] /\ idle' = 0
    /\ office' = [office EXCEPT ![n] = Follower]
    /\ UNCHANGED <<term, voters, changes, ended, promised>>

\* Adds or removes v. Each later leader applies this before it concludes its recall.
ChangeVoters(n, v) ==
    /\ changes < MaxChanges /\ Leads(n) /\ term[n] = Latest /\ v # n
    /\ voters' = IF v \in voters THEN voters \ {v} ELSE voters \cup {v}
    /\ office' = [office EXCEPT ![n].voters = voters']
    /\ age' = IF Bug = "ChangeRenewsNothing" THEN age ELSE [w \in Node |-> 0]
    /\ changes' = changes + 1 /\ idle' = 0
    /\ UNCHANGED <<term, ended, promised>>

Next == \/ Tick
        \/ \E n \in Node :
            \/ Renew(n) \/ Confirm(n) \/ Conclude(n) \/ ProposeExpiry(n) \/ CommitExpiry(n) \/ Restart(n)
            \/ \E v \in Node : Remember(n, v) \/ Recall(n, v) \/ ChangeVoters(n, v)
            \/ \E quorum \in SUBSET voters : Elect(n, quorum)
Spec == Init /\ [][Next]_vars

NoEarlyExpiry == ended => promised = 0
\* After a TTL with nothing but elections, each leader that has a deadline finds that it has passed.
ElectionsRenewNothing == \A n \in Node : HasDeadline(n) => office[n].left + idle <= TTL
=============================================================================
