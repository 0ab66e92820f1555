------------------------------ MODULE Forming ------------------------------
(***************************************************************************)
(* How empty nodes with one secret create at most one cluster. Anybody may *)
(* run init anywhere at any time, and answers may be lost. A round is not  *)
(* atomic: an answer may be out of date when its node decides.             *)
(*                                                                         *)
(* The assumptions of the manual are in Restart and Wipe, and in the       *)
(* ASSUME. The implementation is in common/src/cluster/forming.rs.         *)
(***************************************************************************)
EXTENDS Naturals, FiniteSets

CONSTANTS Nodes,   \* numbers, in the order of the names
          Seeds,   \* --join
          Initial, \* --initial-members; may be empty
          Bug
ASSUME Seeds # {} /\ (Initial = {} \/ Initial \cap Seeds # {})

VARIABLES standing, \* "empty", "member", or the kind of a candidate: "init", "unattended"
          unasked,  \* the nodes whose answers a candidate still needs
          asked,    \* those that it has found empty in this round
          contacts, \* the candidates that have asked a node
          created   \* the number of clusters so far
vars == <<standing, unasked, asked, contacts, created>>

IsCandidate(n) == standing[n] \in {"init", "unattended"}
None == [n \in Nodes |-> {}]

Init == /\ standing = [n \in Nodes |-> "empty"] /\ created = 0
        /\ unasked = None /\ asked = None /\ contacts = None

Become(n, what, toAsk) ==
    /\ standing' = [standing EXCEPT ![n] = what]
    /\ unasked' = [unasked EXCEPT ![n] = toAsk \ {n}]
    /\ asked' = [asked EXCEPT ![n] = {}]

\* An unattended start ignores unreachable seeds, so at worst it asks none of them.
Stand(n) ==
    /\ standing[n] = "empty"
    /\ \/ Become(n, "init", Seeds \cup contacts[n])
       \/ /\ n \in Initial /\ \A m \in Initial : n <= m
          /\ Become(n, "unattended", Initial \cup contacts[n])
    /\ UNCHANGED <<contacts, created>>

\* Only an empty node's answer brings a candidate closer to a creation.
Ask(n, m) ==
    /\ m \in unasked[n]
    /\ contacts' = [contacts EXCEPT ![m] = IF Bug = "NoContacts" THEN @ ELSE @ \cup {n}]
    /\ IF standing[m] = "empty" \/ (Bug = "IgnoresRivals" /\ IsCandidate(m))
       THEN /\ asked' = [asked EXCEPT ![n] = @ \cup {m}]
            /\ unasked' = [unasked EXCEPT ![n] = (@ \cup contacts[m]) \ (asked'[n] \cup {n})]
       ELSE UNCHANGED <<asked, unasked>>
    /\ UNCHANGED <<standing, created>>

Create(n) ==
    /\ IsCandidate(n)
    /\ unasked[n] = {} \/ (Bug = "Counts" /\ 2 * (Cardinality(asked[n]) + 1) > Cardinality(Nodes))
    /\ Become(n, "member", {}) /\ created' = created + 1
    /\ UNCHANGED contacts

Withdraw(n) == IsCandidate(n) /\ Become(n, "empty", {}) /\ UNCHANGED <<contacts, created>>

Join(n) ==
    /\ standing[n] = "empty" /\ \E m \in Nodes : standing[m] = "member"
    /\ Become(n, "member", {}) /\ UNCHANGED <<contacts, created>>

\* The machines that every candidate asks.
Anchors == IF Initial = {} THEN Seeds ELSE Seeds \cap Initial
Forget(n) == Become(n, "empty", {}) /\ contacts' = [contacts EXCEPT ![n] = {}] /\ UNCHANGED created

\* An empty node restarts, but not after an init on a machine that the others might not ask.
Restart(n) == standing[n] # "member" /\ contacts[n] \subseteq Anchors /\ Forget(n)

\* A machine is reinstalled, while another one stays a member for the length of a round.
Wipe(n) ==
    /\ \/ \E m \in Anchors \ {n} : standing[m] = "member" /\ \A c \in Nodes : m \notin asked[c]
       \/ Bug = "AllWiped"
    /\ Forget(n)

NeverFormed == \E n \in Nodes : standing[n] # "member"
Done == ~NeverFormed /\ UNCHANGED vars

Next == \E n \in Nodes : \/ Stand(n) \/ Create(n) \/ Withdraw(n) \/ Join(n) \/ Restart(n) \/ Wipe(n)
                         \/ Done \/ \E m \in Nodes : Ask(n, m)
Spec == Init /\ [][Next]_vars

AtMostOneCluster == created <= 1
=============================================================================
