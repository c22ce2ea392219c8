/* A model of read leases and fast commit (journal/PROOFS.md, "Read leases"), for Spin. test_lease_model.py runs it.
 *
 * Three voters: the leader L, the follower H, which takes read leases, and another follower F. L orders one entry. Any
 * voter may be elected later and commit an entry of its own. Requests, grants and entries may be delayed or lost.
 * Heartbeats arrive at once or never, which is the worst case, because a delay only makes a voter stick for longer.
 * In elections, F may also stand for three followers of five voters, which are a majority by themselves.
 *
 * Compiling with -DWITHOUT=<rule> removes one rule.
 */

mtype = {
    nothing,
    commit_waits_for_holder, fast_commit_waits_for_holder, fast_commit_follows_fsync, leader_reads_its_log,
    holder_reads_its_log, grant_names_index, grant_within_leader_lease, granting_leader_sticks, holder_counts_from_request,
    margin_for_voters, margin_for_holder, clock_counts_suspension, transfer_revokes, return_voids_requests,
    restart_sticks
}
#define RULE(name) (WITHOUT != name)

#define L 0
#define H 1
#define F 2
#define ELECTION 3  /* the election timeout */
#define NONE 255

/* Times are the ticks that are left, except for the age of the request. */
#define TICK(left) left = (left -> left - 1 : 0)
byte until_drift;  /* the clock of H may miss one tick per lease */

bool has_five;
bool leads = true, is_transferring, is_forced;
byte sticks_for[3], leader_for;

byte age = NONE, granted_for, awaited_for, held_for;
bool is_requested, is_returned, grant_has_entry, lease_has_entry;

bool is_ordered, is_sent, lists_holder, stored[3];
bool is_committed;  /* L has applied the entry */
bool is_visible, is_superseded;  /* some member has applied the entry, or that of a later leader */

#define FREE(voter) (is_forced || !sticks_for[voter] && (voter != L || !leads || !leader_for))
#define GRANTED (awaited_for > 0)

inline heartbeat(voter) {
    sticks_for[voter] = ELECTION;
    leader_for = (has_five && voter == H -> leader_for : ELECTION - RULE(margin_for_voters))
}

inline tick() {
    TICK(until_drift); TICK(sticks_for[L]); TICK(sticks_for[H]); TICK(sticks_for[F]); TICK(leader_for); TICK(awaited_for)
}

active proctype cluster() {
    if :: has_five = true :: skip fi;
end:
    do
    /* Time */
    :: d_step { tick(); TICK(held_for); age = (age < ELECTION - 1 -> age + 1 : age) }
    :: d_step { !until_drift || !RULE(clock_counts_suspension) -> tick(); until_drift = ELECTION }

    /* Leadership */
    :: d_step { leads && !is_forced && !is_superseded -> heartbeat(H) }
    :: d_step { leads && !is_forced && !is_superseded -> heartbeat(F) }
    :: leads = false
    :: sticks_for[F] = (RULE(restart_sticks) -> ELECTION : 0)
    :: is_transferring = true
    :: d_step { leads && is_transferring && (!GRANTED || !RULE(transfer_revokes)) -> is_forced = true; leader_for = 0 }
    :: d_step { has_five && FREE(F) -> is_superseded = true }
    :: d_step { FREE(L) && FREE(F) -> is_superseded = true; leads = false }
    :: d_step { FREE(H) && FREE(L) -> is_superseded = true; leads = false; held_for = 0; age = NONE }
    :: d_step { FREE(H) && FREE(F) -> is_superseded = true; held_for = 0; age = NONE }

    /* The lease. A new request replaces the messages of the previous one. */
    :: d_step { age = 0; is_requested = true; is_returned = false; granted_for = 0 }
    :: d_step {
        is_requested && leads && !is_transferring && leader_for ->
        is_requested = false;
        granted_for = (RULE(grant_within_leader_lease) -> leader_for : ELECTION - 1);
        awaited_for = granted_for + RULE(margin_for_holder);
        grant_has_entry = is_sent && RULE(grant_names_index);
        sticks_for[L] = (RULE(granting_leader_sticks) -> ELECTION : 0)
    }
    :: d_step {
        granted_for && age != NONE ->
        held_for = (RULE(holder_counts_from_request) -> (granted_for > age -> granted_for - age : 0) : granted_for);
        lease_has_entry = grant_has_entry;
        granted_for = 0
    }
    :: d_step { held_for = 0; is_returned = true; age = (RULE(return_voids_requests) -> NONE : age) }
    :: d_step { is_returned -> awaited_for = 0; is_returned = false }

    /* The entry */
    :: d_step { leads && !is_transferring -> is_ordered = true }
    :: d_step { leads && is_ordered -> stored[L] = true }
    :: d_step {
        leads && is_ordered && (stored[L] || !RULE(fast_commit_follows_fsync)) -> is_sent = true; lists_holder = GRANTED
    }
    :: d_step { is_sent && !is_superseded -> stored[H] = true }
    :: d_step { is_sent && !is_superseded -> stored[F] = true }
    :: d_step {
        stored[L] && (stored[H] || stored[F] && (!GRANTED || !RULE(commit_waits_for_holder))) ->
        is_committed = true; is_visible = true
    }
    :: d_step { stored[H] || stored[F] && (!lists_holder || !RULE(fast_commit_waits_for_holder)) -> is_visible = true }

    /* What must hold: a visible entry is on a majority, and a local read waits for every visible entry. */
    :: assert(!is_visible || stored[L] + stored[H] + stored[F] >= 2)
    :: d_step {
        held_for ->
        assert(!is_superseded && (!is_visible || lease_has_entry || stored[H] && RULE(holder_reads_its_log)))
    }
    :: d_step {
        leads && leader_for ->
        assert(!is_superseded && (!is_visible || is_committed || is_sent && RULE(leader_reads_its_log)))
    }
    od
}
