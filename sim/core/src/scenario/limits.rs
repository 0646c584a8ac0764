//! The limits of a node, which a scenario may lower so that little data reaches them.
use detcd_core::limits::Limits;

use crate::fields::Fields;

/// Reads a field for each limit. Its default is the largest value.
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
        step_work_max: "records and outputs of one step of a node; a command with more records is applied beside the steps",
        parallel_write_work_max: "records of a write, as for `step_work_max`; a node proposes writes with more one at a time",
        log_tail_bytes: "bytes of applied entries that stay in memory for followers that are behind",
        log_bytes_max: "bytes of all entries in memory; with more, a node rejects writes",
        append_bytes_max: "bytes of entries in one append",
        appends_in_flight_max: "appends that a follower has not acknowledged",
        uncommitted_bytes_max: "bytes of a leader's uncommitted entries",
        pending_writes_bytes_max: "bytes of entries that wait for a follower's disk",
        deferred_proposals_max: "batches of proposals that a member defers",
        pending_proposals_max: "writes that wait in a member",
        pending_reads_max: "linearizable reads that wait in a member",
        pending_read_index_max: "reads that a leader keeps until its first commit",
        watch_stream_bytes_max: "bytes of events that wait on a watch stream",
        watch_slice_records_max: "changes that are read at a time for watches that are behind",
        watch_slice_bytes_max: "bytes of events that are read at a time for watches that are behind",
        watch_updates_max: "updates that wait on a watch stream",
        watch_updates_per_step_max: "watches that get a change in one step; others get it in turns",
        inbox_max: "requests that wait for a node's next step",
        inline_range_keys_max: "keys in a store of which a node reads ranges at once, and not beside its steps",
        checkpoint_backlog_max: "entries that are still to be applied, beyond which no checkpoint begins",
        peer_queue_bytes_max: "bytes of messages that wait for a peer",
        read_retry_ms: "the time without an answer after which a member asks its leader again",
        peer_redial_ms: "the time between two attempts to reach a peer",
        peer_connect_timeout_ms: "how long a peer's machine has to accept a connection, beside an election timeout",
        peer_without_stream_ms: "the time without a stream to a peer after which messages for it are sent as requests",
        peer_read_timeout_ms: "the silence after which the stream of a peer is opened again",
        peer_healthy_after_ms: "how long a peer must be connected to count as healthy",
        directory_conflict_ms: "how long a conflict between data directories must last before a member stops",
        request_timeout_ms: "how long a request may wait for consensus, beside two election timeouts",
        conf_change_timeout_ms: "how long a conf change may wait for consensus",
        removed_member_linger_ms: "how long a removed member stays if it does not know whether the others know of it",
        join_timeout_ms: "how long a joining member asks for the members",
        snapshot_stall_timeout_ms: "the time without progress after which a snapshot transfer is aborted",
        snapshot_answer_timeout_ms: "how long a follower may check a complete snapshot",
        checkpoint_retry_ms: "the time between a failed checkpoint and the next attempt",
    }
}
