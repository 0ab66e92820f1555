---------------------------- MODULE Invitation ----------------------------
(***************************************************************************)
(* What an invitation adds to the membership changes of Raft.tla: a node   *)
(* is added only if it has the secret, and no more nodes are added than    *)
(* the invitation allows.                                                  *)
(*                                                                         *)
(* Raft is reduced to its guarantee: there is one log, a new leader may    *)
(* truncate its uncommitted tail anywhere, and deposed leaders see a       *)
(* prefix of it. The implementation is in                                  *)
(* common/src/modes/raft/leadership/join_requests.rs.                      *)
(***************************************************************************)
EXTENDS Naturals, Sequences, FiniteSets

CONSTANTS Holders,   \* keys of nodes that have the token
          Strangers, \* keys of nodes that have only heard of it
          Uses, Bug

VARIABLES log, commit,
          denied,    \* keys that were refused for good
          late       \* whether a node was admitted after the invitation had closed
vars == <<log, commit, denied, late>>

Keys == Holders \cup Strangers
Entry(kind, key) == [kind |-> kind, key |-> key]
With(kind, upTo) == {log[i].key : i \in {j \in 1..upTo : log[j].kind = kind}}
Members(upTo) == With("add", upTo) \ With("remove", upTo)

\* "close" is a withdrawal, or the first entry with a time after the expiry.
IsOpen(key, upTo) ==
    /\ With("invite", upTo) # {}
    /\ With("close", upTo) = {} \/ Bug = "NeverCloses"
    /\ Cardinality(With("redeem", upTo) \ IF Bug = "NoRetry" THEN {} ELSE {key}) < Uses

\* One change at a time, after the leader's first entry is committed.
MayChange == \A i \in (commit + 1)..Len(log) : log[i].kind = "close"

Init == log = <<Entry("invite", "-")>> /\ commit = 1 /\ denied = {} /\ late = FALSE

Admit(key) ==
    /\ key \in Holders \/ Bug = "NoProof"
    /\ key \notin With("add", Len(log)) \cup denied
    /\ MayChange \/ Bug = "TwoAtOnce"
    /\ IsOpen(key, commit)
    /\ log' = log \o IF Bug = "CountsAfter" THEN <<Entry("add", key), Entry("redeem", key)>>
                     ELSE <<Entry("redeem", key), Entry("add", key)>>
    /\ late' = (late \/ With("close", commit) # {})
    /\ UNCHANGED <<commit, denied>>

\* A leader, perhaps a deposed one, has applied this much. The token names the invitation's entry.
Deny(key, applied) ==
    /\ applied >= 1 \/ Bug = "StaleDenies"
    /\ key \notin With("add", applied) /\ ~IsOpen(key, applied)
    /\ denied' = denied \cup {key}
    /\ UNCHANGED <<log, commit, late>>

Propose(entry) == log' = Append(log, entry) /\ UNCHANGED <<commit, denied, late>>
Close == With("close", Len(log)) = {} /\ Propose(Entry("close", "-"))
Remove(key) == MayChange /\ key \in Members(commit) /\ Propose(Entry("remove", key))
Commit == commit < Len(log) /\ commit' = commit + 1 /\ UNCHANGED <<log, denied, late>>
NewLeader == \E n \in commit..Len(log) : log' = SubSeq(log, 1, n) /\ UNCHANGED <<commit, denied, late>>

Next == \/ Close \/ Commit \/ NewLeader
        \/ \E key \in Keys : Admit(key) \/ Remove(key)
        \/ \E key \in Holders, applied \in 0..commit : Deny(key, applied)
Spec == Init /\ [][Next]_vars
Bounded == Len(log) <= 8

OnlyInvited == With("add", Len(log)) \subseteq Holders
\* Removing a member gives no use back.
WithinUses == Cardinality(With("add", commit)) <= Uses
ClosedIsClosed == ~late
\* A final refusal is true: the invitation is closed, or others have used it up.
DenialIsTrue == \A key \in denied :
    With("close", commit) # {} \/ Cardinality(With("redeem", commit) \ {key}) >= Uses
=============================================================================
