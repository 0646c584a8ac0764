//! The limits of a node. A scenario may lower them, so that even a small workload reaches them.
use detcd_core::limits::Limits;

use crate::fields::Fields;

/// Reads one scenario field for each limit. A limit's default is also the largest value that a scenario may set.
macro_rules! limits {
    ($fields:ident, $($name:ident: $doc:literal,)*) => {
        Limits {
            $($name: $fields.number(stringify!($name), $doc, 1..=Limits::DEFAULT.$name, Limits::DEFAULT.$name),)*
        }
    };
}

/// Reads the limits. `detcd_core::limits` says what happens at each one.
pub(super) fn read(fields: &mut Fields) -> Limits {
    limits! { fields,
        step_work_max: "One step of a member's main thread does up to this many units of work. Reading a record or \
                        producing an output is one unit, and writing a record is two. A command that needs more is \
                        applied on a background thread.",
        parallel_write_work_max: "A write that needs more than this many units of work is large, and a member proposes \
                                  only one such write at a time. For the unit, see `step_work_max`.",
        log_tail_bytes: "Up to this many bytes of applied Raft entries stay in memory for slow followers. A follower \
                         that needs older entries gets a snapshot.",
        log_bytes_max: "A member rejects writes while its Raft log in memory is larger than this.",
        append_bytes_max: "An append message with more than one entry carries up to this many bytes of entries.",
        appends_in_flight_max:
            "The leader sends a follower up to this many append messages before it waits for an acknowledgement.",
        uncommitted_bytes_max: "The leader defers new proposals while its uncommitted entries are larger than this.",
        pending_writes_bytes_max:
            "A follower drops append messages while more than this many bytes of entries wait for its disk. The leader \
             sends the dropped messages again.",
        deferred_proposals_max:
            "A member defers up to this many batches of proposals, for example while it knows no leader. It drops \
             further batches, and their requests time out.",
        pending_proposals_max: "Up to this many writes can wait for consensus in one member. Further writes fail.",
        pending_reads_max: "Up to this many linearizable reads can wait in one member. Further reads fail.",
        pending_read_index_max:
            "A new leader keeps up to this many ReadIndex requests until it has committed its first entry. It drops \
             further requests, which are then sent again.",
        watch_stream_bytes_max:
            "Up to this many bytes of events can wait on one watch stream. If there are more, the stream's watches \
             fall behind, and catch up from the store's history as fast as the client reads.",
        watch_slice_records_max: "A member reads up to this many changes at a time for watches that are catching up.",
        watch_slice_bytes_max:
            "A member reads up to this many bytes of events at a time for watches that are catching up.",
        watch_updates_max:
            "Up to this many responses can wait on one watch stream. Beyond that, the member reads no more requests \
             from the stream.",
        watch_updates_per_step_max: "In one step, a member delivers a change to at most this many watches. Any other \
                                     watches get the change in later steps.",
        inbox_max: "Up to this many requests can wait for a member's main thread. Further requests fail.",
        inline_range_keys_max: "A member reads a range of up to this many records right away. It reads a larger one on \
                                a background thread.",
        checkpoint_backlog_max:
            "A member starts no checkpoint while more than this many committed entries wait to be applied.",
        peer_queue_bytes_max:
            "Up to this many bytes of messages can wait to be sent to one peer. Further messages are dropped.",
        read_retry_ms: "A member repeats a ReadIndex request if the leader has not answered within this time.",
        peer_redial_ms: "A member waits at least this long between two attempts to connect to a peer.",
        peer_connect_timeout_ms:
            "A peer must accept a connection within this time plus one election timeout. Otherwise the member dials \
             again.",
        peer_without_stream_ms:
            "After this long without a stream to a peer, a member sends its messages as separate HTTP requests.",
        peer_read_timeout_ms: "A member closes and reopens the stream from a peer that has been silent for this long.",
        peer_healthy_after_ms: "A peer counts as healthy once it has been connected for this long. Membership changes \
                                need enough healthy peers.",
        directory_conflict_ms:
            "A member stops once its peers have rejected its data directory for this long, for example because the \
             directory is an old copy.",
        request_timeout_ms: "A request times out if it gets no consensus within this time plus two election timeouts.",
        conf_change_timeout_ms: "A membership change times out after it has waited for consensus for this long.",
        removed_member_linger_ms:
            "A removed member keeps running for up to this long if it cannot tell whether the others know of its \
             removal. Until they do, they might still need its vote.",
        join_timeout_ms:
            "A joining member fails to start if it cannot get the member list from its peers within this time.",
        snapshot_stall_timeout_ms: "A snapshot transfer is aborted if it makes no progress for this long.",
        snapshot_answer_timeout_ms:
            "A follower has this long to verify a snapshot that it has received. After that the leader counts the \
             transfer as failed.",
        checkpoint_retry_ms: "A member waits this long after a failed checkpoint before it tries again.",
    }
}
