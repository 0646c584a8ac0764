//! Every limit of the node, with its unit and what happens when it is reached.
//!
//! [`Limits`] holds the limits that a test can lower, so that it reaches them with little data. The constants are their
//! defaults.
use crate::image;

/// The limits of one member. Each field is described at the constant of the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub step_work_max: usize,
    pub parallel_write_work_max: usize,
    pub log_tail_bytes: u64,
    pub log_bytes_max: u64,
    pub append_bytes_max: u64,
    pub appends_in_flight_max: usize,
    pub uncommitted_bytes_max: u64,
    pub pending_writes_bytes_max: u64,
    pub deferred_proposals_max: usize,
    pub pending_proposals_max: usize,
    pub pending_reads_max: usize,
    pub pending_read_index_max: usize,
    pub watch_stream_bytes_max: usize,
    pub watch_slice_records_max: usize,
    pub watch_slice_bytes_max: usize,
    pub watch_updates_max: usize,
    pub watch_updates_per_step_max: usize,
    pub inbox_max: usize,
    pub inline_range_keys_max: usize,
    pub checkpoint_backlog_max: u64,
    pub peer_queue_bytes_max: usize,
    pub read_retry_ms: u64,
    pub peer_redial_ms: u64,
    pub peer_connect_timeout_ms: u64,
    pub peer_without_stream_ms: u64,
    pub peer_read_timeout_ms: u64,
    pub peer_healthy_after_ms: u64,
    pub directory_conflict_ms: u64,
    pub request_timeout_ms: u64,
    pub conf_change_timeout_ms: u64,
    pub removed_member_linger_ms: u64,
    pub join_timeout_ms: u64,
    pub snapshot_stall_timeout_ms: u64,
    pub snapshot_answer_timeout_ms: u64,
    pub checkpoint_retry_ms: u64,
}

image!(Limits {
    step_work_max,
    parallel_write_work_max,
    log_tail_bytes,
    log_bytes_max,
    append_bytes_max,
    appends_in_flight_max,
    uncommitted_bytes_max,
    pending_writes_bytes_max,
    deferred_proposals_max,
    pending_proposals_max,
    pending_reads_max,
    pending_read_index_max,
    watch_stream_bytes_max,
    watch_slice_records_max,
    watch_slice_bytes_max,
    watch_updates_max,
    watch_updates_per_step_max,
    inbox_max,
    inline_range_keys_max,
    checkpoint_backlog_max,
    peer_queue_bytes_max,
    read_retry_ms,
    peer_redial_ms,
    peer_connect_timeout_ms,
    peer_without_stream_ms,
    peer_read_timeout_ms,
    peer_healthy_after_ms,
    directory_conflict_ms,
    request_timeout_ms,
    conf_change_timeout_ms,
    removed_member_linger_ms,
    join_timeout_ms,
    snapshot_stall_timeout_ms,
    snapshot_answer_timeout_ms,
    checkpoint_retry_ms,
});

impl Limits {
    pub const DEFAULT: Limits = Limits {
        step_work_max: STEP_WORK_MAX,
        parallel_write_work_max: PARALLEL_WRITE_WORK_MAX,
        log_tail_bytes: LOG_TAIL_BYTES,
        log_bytes_max: LOG_BYTES_MAX,
        append_bytes_max: APPEND_BYTES_MAX,
        appends_in_flight_max: APPENDS_IN_FLIGHT_MAX,
        uncommitted_bytes_max: UNCOMMITTED_BYTES_MAX,
        pending_writes_bytes_max: PENDING_WRITES_BYTES_MAX,
        deferred_proposals_max: DEFERRED_PROPOSALS_MAX,
        pending_proposals_max: PENDING_PROPOSALS_MAX,
        pending_reads_max: PENDING_READS_MAX,
        pending_read_index_max: PENDING_READ_INDEX_MAX,
        watch_stream_bytes_max: WATCH_STREAM_BYTES_MAX,
        watch_slice_records_max: WATCH_SLICE_RECORDS_MAX,
        watch_slice_bytes_max: WATCH_SLICE_BYTES_MAX,
        watch_updates_max: WATCH_UPDATES_MAX,
        watch_updates_per_step_max: WATCH_UPDATES_PER_STEP_MAX,
        inbox_max: INBOX_MAX,
        inline_range_keys_max: INLINE_RANGE_KEYS_MAX,
        checkpoint_backlog_max: CHECKPOINT_BACKLOG_MAX,
        peer_queue_bytes_max: PEER_QUEUE_BYTES_MAX,
        read_retry_ms: READ_RETRY_MS,
        peer_redial_ms: PEER_REDIAL_MS,
        peer_connect_timeout_ms: PEER_CONNECT_TIMEOUT_MS,
        peer_without_stream_ms: PEER_WITHOUT_STREAM_MS,
        peer_read_timeout_ms: PEER_READ_TIMEOUT_MS,
        peer_healthy_after_ms: PEER_HEALTHY_AFTER_MS,
        directory_conflict_ms: DIRECTORY_CONFLICT_MS,
        request_timeout_ms: REQUEST_TIMEOUT_MS,
        conf_change_timeout_ms: CONF_CHANGE_TIMEOUT_MS,
        removed_member_linger_ms: REMOVED_MEMBER_LINGER_MS,
        join_timeout_ms: JOIN_TIMEOUT_MS,
        snapshot_stall_timeout_ms: SNAPSHOT_STALL_TIMEOUT_MS,
        snapshot_answer_timeout_ms: SNAPSHOT_ANSWER_TIMEOUT_MS,
        checkpoint_retry_ms: CHECKPOINT_RETRY_MS,
    };
}

impl Default for Limits {
    fn default() -> Limits {
        Limits::DEFAULT
    }
}

// # Requests

/// The largest request of a client, in bytes of the replicated command (etcd's default). A larger one fails with
/// "request is too large".
pub const REQUEST_BYTES_MAX: usize = 1_572_864;
/// A gRPC message may have this many bytes more than the largest request (etcd's value). A larger one fails with
/// ResourceExhausted before it is decoded.
pub const GRPC_OVERHEAD_BYTES: usize = 512 << 10;
/// The largest message that the Cluster, Maintenance and Health services accept, in bytes. A larger one fails with
/// ResourceExhausted. The limit leaves room for hundreds of URLs.
pub const KEYLESS_MESSAGE_BYTES_MAX: usize = 16 << 10;
/// The largest request that members can send to each other, in bytes. A larger `--max-request-bytes` is capped at this.
pub const CHOSEN_REQUEST_BYTES_MAX: usize = 64 << 20;
/// The most compares, and the most operations in each branch, that a transaction may have (etcd's default). A
/// transaction with more fails with "too many operations".
pub const TXN_OPS_MAX: usize = 128;
/// The deepest nesting of transactions. A deeper request is rejected as malformed.
pub const TXN_DEPTH_MAX: usize = 16;
/// The time that a request may wait for consensus, in milliseconds, in addition to two election timeouts (etcd's
/// value). After that the request fails with "request timed out".
pub(crate) const REQUEST_TIMEOUT_MS: u64 = 5_000;
/// The time after which a linearizable read sends its read index request to the leader again, in milliseconds (etcd's
/// value).
pub(crate) const READ_RETRY_MS: u64 = 500;
/// The maximum number of writes that may wait for consensus in one member. Further writes fail with "too many
/// requests".
pub(crate) const PENDING_PROPOSALS_MAX: usize = 20_000;
/// The maximum total size of the waiting writes that have not been sent to a leader yet, in bytes. Further writes fail
/// with "too many requests".
pub(crate) const PENDING_PROPOSALS_BYTES_MAX: usize = 64 << 20;
/// The maximum number of linearizable reads that may wait in one member. Further reads fail with "too many requests".
pub const PENDING_READS_MAX: usize = 100_000;
/// The number of requests that may wait in the driver's inbox. Further requests fail with "too many requests". Messages
/// from peers wait there too, but their number is limited by the peer streams instead.
pub(crate) const INBOX_MAX: usize = 100_000;
/// A range that reads at most this many records is served on the thread of its connection. A range that reads more is
/// served on another thread.
pub(crate) const INLINE_RANGE_KEYS_MAX: usize = 5_000;
/// The number of long range reads that may run at the same time on other threads, if the number of CPUs is unknown.
/// Otherwise the daemon allows one per CPU. Additional reads wait, because more threads would only compete for the
/// CPUs.
pub const LONG_READS_DEFAULT: usize = 4;

/// Each connection's own memory budget for answers that its client has not read yet, in bytes. Further answers must fit
/// into the budget that all connections share, [`UNSENT_BYTES_MAX`].
pub const UNSENT_BYTES_PER_CONNECTION_MAX: usize = 4 << 20;
/// Bytes of memory that all connections share for answers which clients have not read yet. A read that does not get its
/// share in time fails with "too many large answers".
pub const UNSENT_BYTES_MAX: usize = 256 << 20;
/// The interval, in milliseconds, at which the node checks that a client is reading the answers that wait for it. If
/// the client has read nothing for a whole interval, its connection is closed.
pub const ANSWER_TIMEOUT_MS: u64 = 60_000;

/// The storage quota, in bytes (etcd's default). At this size the member raises the alarm NOSPACE, and from then on the
/// cluster rejects writes that add data, with "database space exceeded".
pub const QUOTA_BYTES: u64 = 2 << 30;
/// The longest TTL of a lease, in seconds (etcd's value). A request for a longer one fails with "too large lease TTL".
pub(crate) const LEASE_TTL_MAX: i64 = 9_000_000_000;
/// The number of lease renewals from one stream that a member works on at the same time. Additional renewals wait.
pub const LEASE_RENEWALS_AT_ONCE: usize = 100;
/// The maximum number of expired leases whose revocations are replicated at the same time. Other expired leases wait
/// for their turn.
pub(crate) const LEASE_REVOCATIONS_MAX: usize = 500;
/// The time between two checkpoints of a lease, if lease checkpoints are on (etcd's value).
pub const LEASE_CHECKPOINT_MS: u64 = 300_000;
/// The maximum number of leases in one lease checkpoint (etcd's value). The remaining leases go into the next
/// checkpoint.
pub(crate) const LEASE_CHECKPOINTS_MAX: usize = 1_000;

// # Raft

/// The length of a raft tick and the interval between heartbeats, in milliseconds.
pub const HEARTBEAT_MS: u64 = 100;
/// The shortest election timeout, in milliseconds. A member that hears of no leader for this long starts an election.
pub const ELECTION_MS: u64 = 1_000;
/// The maximum total size of the entries in one append message, in bytes. A message with just one entry may be larger.
pub const APPEND_BYTES_MAX: u64 = 1 << 20;
/// The number of read index requests that a new leader keeps until its first commit. Additional requests are dropped,
/// and their senders retry.
pub(crate) const PENDING_READ_INDEX_MAX: usize = 256;
/// The maximum number of unacknowledged append messages per follower. At this limit the leader waits for an
/// acknowledgement before it sends more.
pub(crate) const APPENDS_IN_FLIGHT_MAX: usize = 256;
/// The maximum total size of the entries that are proposed but not committed, in bytes. Beyond this limit the leader
/// defers further proposals.
pub(crate) const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;
/// The most work that one step of the replica does. Reading a record or emitting an output counts as 1, and writing a
/// record as 2; a put costs 5 in total. A step that reaches the limit ends and leaves the rest to the next step, so
/// that heartbeats never wait for long. A single command that exceeds the limit is applied on another thread.
pub const STEP_WORK_MAX: usize = 1_500;
/// A write with more work than this (see [`STEP_WORK_MAX`]) is a long write. A member proposes long writes one at a
/// time. A long write that does not get its turn within half of the request timeout fails with "too many requests". The
/// leader also appends long writes one at a time, so another client's write has at most one ahead of it in the log.
pub(crate) const PARALLEL_WRITE_WORK_MAX: usize = 4_000;
/// The longest time, in ticks, that the leader waits after one long write before it appends the next one.
pub(crate) const LONG_WRITE_PAUSE_TICKS_MAX: u64 = 10;
/// The speed of a slow member (one limited to a sixth of a CPU core), in transaction operations applied per
/// millisecond. The leader uses this rate to leave its followers enough time for a long write.
pub(crate) const SLOW_OPERATIONS_PER_MS: usize = 200;
/// A write with more bytes than this counts as large.
pub const SMALL_WRITE_BYTES_MAX: usize = 256 << 10;
/// The maximum total size of the large writes that a member has proposed but not yet answered, in bytes. A single write
/// may exceed it. A large write that does not fit waits for its turn, with the same timeout as a long write (see
/// [`PARALLEL_WRITE_WORK_MAX`]).
pub const LARGE_WRITES_BYTES_MAX: usize = 2 << 20;
/// The memory limit for the long and large writes that wait for their turn in one member, in bytes. Further such writes
/// fail with "too many requests".
pub const WAITING_WRITES_BYTES_MAX: usize = 128 << 20;
/// The most records in the answer to one transaction. If the answer would have more, a read-only transaction fails, and
/// a transaction that writes gets an error which says that it was applied.
pub const ANSWER_RECORDS_MAX: usize = UNSENT_BYTES_MAX / size_of::<usize>();
/// The most records that a range request inside a replicated command, such as a transaction, may read while the command
/// is being applied. A range with more records is read afterwards.
pub(crate) const APPLIED_RANGE_WORK_MAX: usize = 4;
/// The work of writing one record, where reading one record counts as 1.
pub(crate) const WRITE_WORK: usize = 2;
/// The number of bytes in an entry that count as one unit of work, the same as reading one record.
pub(crate) const WORK_BYTES: usize = 512;
/// The number of batches of messages and entries (raft-rs calls them readies) that one step takes from raft. The next
/// step takes the rest. More than a few readies are pending only after a restart with a long log.
pub(crate) const READIES_MAX: usize = 8;
/// The maximum number of deferred batches of proposals. A member defers proposals while it knows no leader, during a
/// leader transfer, while a conf change is not applied, or while too many bytes are uncommitted. Beyond this limit the
/// newest are dropped and their requests time out.
pub(crate) const DEFERRED_PROPOSALS_MAX: usize = 1_000;
/// Bytes of the entries in deferred proposals. Beyond this limit the newest proposals are dropped.
pub(crate) const DEFERRED_PROPOSALS_BYTES_MAX: u64 = 64 << 20;
/// Bytes of entries that wait for a follower's disk. Beyond this limit the follower drops append messages, and the
/// leader sends them again.
pub(crate) const PENDING_WRITES_BYTES_MAX: u64 = 64 << 20;
/// The longest context of a read index request, in bytes. A longer one is dropped, because the leader repeats the
/// context in its heartbeats to all members. The contexts of etcd and detcd have 8 bytes.
pub(crate) const READ_CONTEXT_BYTES_MAX: usize = 64;
/// The largest entry that a peer may send, in bytes. A message with a larger one is dropped, because the entry must fit
/// into one record of the log and into one message.
pub(crate) const ENTRY_BYTES_MAX: usize = 65 << 20;

// # Log and snapshots

/// Bytes of applied entries that stay in memory for slow followers. Older entries are compacted, and a follower that
/// needs them receives a snapshot.
pub const LOG_TAIL_BYTES: u64 = 8 << 20;
/// The applied entries in memory (see [`LOG_TAIL_BYTES`]) are also limited to the size of the store divided by this
/// number. A small store needs few of them, because its snapshot is cheap to send.
pub(crate) const LOG_TAIL_SNAPSHOT_DIVISOR: u64 = 32;
/// The number of bytes of applied entries that may stay in memory however small the store is. It is a floor for the
/// limit that [`LOG_TAIL_SNAPSHOT_DIVISOR`] sets.
pub(crate) const LOG_TAIL_BYTES_MIN: u64 = 512 << 10;
/// While a live follower still needs older entries, the leader keeps up to this many times the usual amount of applied
/// entries in memory. For a store of 16 to 256 MiB, that is half of the store's size.
pub(crate) const LOG_TAIL_LEADER_FACTOR: u64 = 16;
/// Bytes of committed entries that a starting member keeps in memory. Older entries are applied while the member is
/// still reading its log.
pub const RECOVERED_TAIL_BYTES: u64 = 2 << 20;
/// The maximum total size of the log entries in memory, in bytes. Beyond this limit writes fail with "too many
/// requests". The limit can be reached if a command takes very long to apply, because all later entries stay in memory
/// meanwhile.
pub(crate) const LOG_BYTES_MAX: u64 = 1 << 30;
/// The size of a WAL segment, in bytes (etcd's value). Once a segment reaches it, the log continues in a new one.
pub const SEGMENT_BYTES: u64 = 64_000_000;
/// The number of segments of the write-ahead log that stay on disk even if they are obsolete (etcd's default). Older
/// obsolete ones are deleted.
pub const SEGMENTS_KEPT: usize = 5;
/// The number of snapshot files that stay on disk even if they are obsolete (etcd's default). Older ones are deleted.
pub const SNAPSHOTS_KEPT: usize = 5;
/// The largest record of the write-ahead log, in bytes. The reader reports a larger one as corruption.
pub(crate) const RECORD_BYTES_MAX: usize = 128 << 20;
/// The next checkpoint is due once this many bytes of log have been written since the last checkpoint, provided that
/// the condition at [`CHECKPOINT_SNAPSHOT_DIVISOR`] is also met.
pub const CHECKPOINT_BYTES: u64 = 256 << 20;
/// A checkpoint is due only if the log written since the last checkpoint is larger than the store's size divided by
/// this number. So a busy node does not write snapshots all the time, and the log that a restart reads stays in
/// proportion to the snapshot.
pub const CHECKPOINT_SNAPSHOT_DIVISOR: u64 = 4;
/// A store of up to this many bytes is cheap to write, so `--snapshot-count` alone decides about its checkpoints.
pub const CHEAP_CHECKPOINT_BYTES: u64 = 1 << 20;
/// No checkpoint begins while more than this many committed entries wait to be applied. This makes a restarted member
/// apply its log first, because a checkpoint made earlier would soon be obsolete.
pub const CHECKPOINT_BACKLOG_MAX: u64 = 16 << 10;
/// The time after a failed checkpoint until the next attempt, in milliseconds.
pub(crate) const CHECKPOINT_RETRY_MS: u64 = 10_000;
/// The time without progress after which a snapshot transfer is aborted, in milliseconds.
pub(crate) const SNAPSHOT_STALL_TIMEOUT_MS: u64 = 5_000;
/// The time that a follower has to check a complete snapshot, in milliseconds. After that the leader counts the
/// transfer as failed.
pub(crate) const SNAPSHOT_ANSWER_TIMEOUT_MS: u64 = 120_000;
/// The largest raft message that precedes a snapshot, in bytes. It holds the membership. A larger one is rejected
/// together with its snapshot.
pub const SNAPSHOT_MESSAGE_BYTES_MAX: usize = 4 << 20;

// # Membership

/// The most learners in a cluster, by default. Adding one more fails with "too many learner members".
pub const LEARNERS_MAX: usize = 1;
/// The percentage of the leader's log that a learner must have before it can be promoted (etcd's value).
pub(crate) const PROMOTABLE_LOG_PERCENT: u64 = 90;
/// The time that a conf change may wait for consensus, in milliseconds. After that the request fails with "request
/// timed out".
pub(crate) const CONF_CHANGE_TIMEOUT_MS: u64 = 30_000;
/// The longest time, in milliseconds, that a removed member keeps running while it waits for proof that another member
/// knows the removal is committed. Until the others know that, they may need its vote.
pub(crate) const REMOVED_MEMBER_LINGER_MS: u64 = 60_000;
/// The time for which a joining member keeps asking its peers for the list of members, in milliseconds. If it has no
/// answer by then, it fails to start.
pub(crate) const JOIN_TIMEOUT_MS: u64 = 30_000;
/// A peer counts as healthy once it has been connected for this many milliseconds (etcd's value).
pub(crate) const PEER_HEALTHY_AFTER_MS: u64 = 5_000;

// # Watches

/// Bytes of undelivered events on one watch stream. Beyond this limit the stream's watches stop getting events as they
/// happen, and instead read them from the store's history as fast as the client takes them.
pub(crate) const WATCH_STREAM_BYTES_MAX: usize = 4 << 20;
/// The number of watch updates that wait on one stream. Beyond this limit the node reads no further requests from that
/// stream.
pub(crate) const WATCH_UPDATES_MAX: usize = 1_000;
/// The most watch updates that one step emits for one change. Watches that are behind have a separate limit of the same
/// size. Later steps emit the remaining updates. Without the limit, other requests would wait while a change is sent on
/// thousands of streams.
pub(crate) const WATCH_UPDATES_PER_STEP_MAX: usize = 25;
/// The most requests that the node reads in a row from one watch stream, before it returns to sending updates.
pub const WATCH_REQUESTS_IN_FLIGHT_MAX: usize = 100;
/// The most records and events in one slice of history that is read for watches that are behind. To finish a revision,
/// a slice may grow to four times this number. The events of an even larger revision arrive in several parts.
pub(crate) const WATCH_SLICE_RECORDS_MAX: usize = 1_000;
/// The most bytes of events in one slice of history that is read for watches that are behind. It works like
/// [`WATCH_SLICE_RECORDS_MAX`].
pub(crate) const WATCH_SLICE_BYTES_MAX: usize = 1 << 20;
/// The interval between progress notifications of a watch without events, in milliseconds (etcd's default).
pub const WATCH_PROGRESS_MS: u64 = 600_000;

// # Connections

/// The time without data from a client after which the node sends a keep-alive ping, in milliseconds (etcd's default).
pub const KEEP_ALIVE_INTERVAL_MS: u64 = 2 * 3_600_000;
/// The time that a client has to answer a keep-alive ping, in milliseconds (etcd's default). After that the connection
/// is closed.
pub const KEEP_ALIVE_TIMEOUT_MS: u64 = 20_000;
/// The timeout for receiving a new connection's preface or a request's headers, in milliseconds. When it expires, the
/// connection is closed.
pub const REQUEST_HEAD_TIMEOUT_MS: u64 = 30_000;
/// The HTTP/2 flow-control window of a connection, in bytes: how much request data it may receive before its calls
/// consume the data. When the window is used up, the client waits. One call can use at most 1 MiB of it, so a few slow
/// calls do not hold up the others. h2's limit on small frames also grows with this window.
pub const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// The cost of bcrypt for new passwords (etcd's value). Raising it by one doubles the time that a log-in takes.
pub const BCRYPT_COST: u32 = 10;
/// The lifetime of an auth token, in milliseconds (etcd's value). It counts from the last use for a simple token, and
/// from the time of issue for a JWT.
pub const TOKEN_TTL_MS: u64 = 300_000;
/// The most simple tokens that a member remembers. Beyond this limit it forgets the oldest token, whose client must log
/// in again.
pub const SIMPLE_TOKENS_MAX: usize = 1 << 18;
/// File descriptors that a member reserves for its own files (etcd's value). Client connections may use all descriptors
/// that are reserved neither for files nor for peers, and always at least half of all descriptors.
pub const FILE_DESCRIPTORS_RESERVED: u64 = 150;
/// The number of connections that each listener may have in addition to the limit that listeners share. Their file
/// descriptors come out of [`FILE_DESCRIPTORS_RESERVED`]. This keeps the metrics port answering probes while clients
/// have used up the shared limit.
pub const LISTENER_OWN_CONNECTIONS: usize = 4;
/// The most connections that a member accepts from its peers. They are also limited to an eighth of its file
/// descriptors. The number is high because a follower that runs etcd needs a connection for each lease renewal that it
/// forwards. At the limit, a new connection waits until another is closed. Once half of the limit is in use, each new
/// connection is closed after its first answer.
pub const PEER_CONNECTIONS_MAX: u64 = 16 << 10;
/// The read timeout of a peer stream, in milliseconds (etcd's value). If no data arrives for this long, the stream is
/// closed and reopened.
pub(crate) const PEER_READ_TIMEOUT_MS: u64 = 5_000;
/// The most peers that a member dials although its log does not list them as members yet. Additional unlisted peers are
/// ignored. Such peers exist because a new member may send its first message before this member has the entry that
/// added it.
pub const REMOTES_MAX: usize = 64;
/// A member stops if it disagrees with a peer about a data directory for this many milliseconds, for example because
/// the peer knows this member with a different directory. The delay gives a quorum of other peers time to accept this
/// member. See `Conflict` in `node/src/peers/identity.rs`.
pub(crate) const DIRECTORY_CONFLICT_MS: u64 = 1_000;
/// If a member has had no stream to a peer for this many milliseconds, it sends its raft messages to that peer as
/// separate HTTP requests.
pub(crate) const PEER_WITHOUT_STREAM_MS: u64 = 1_000;
/// The shortest time between two attempts to reach a peer, in milliseconds.
pub(crate) const PEER_REDIAL_MS: u64 = 100;
/// The largest raft message of a peer, in bytes. A larger one closes the stream.
pub const PEER_MESSAGE_BYTES_MAX: usize = 128 << 20;
/// The most bytes that are read from a peer's connection at once. Nothing more is read until they are processed.
pub const PEER_READ_BUFFER_BYTES: usize = 64 << 10;
/// Bytes of messages that wait for one peer. Beyond this limit messages are dropped and raft learns that the peer is
/// unreachable.
pub(crate) const PEER_QUEUE_BYTES_MAX: usize = 64 << 20;
/// The timeout for connecting to a peer is this many milliseconds plus one election timeout (etcd's value). When it
/// expires, the member dials again instead of relying on the kernel, whose retries back off exponentially.
pub(crate) const PEER_CONNECT_TIMEOUT_MS: u64 = 1_000;
/// The idle time after which the kernel sends a TCP keepalive probe, and the time between two probes, in seconds
/// (etcd's value).
pub const TCP_PROBE_SECONDS: u64 = 30;
/// The time that a TLS handshake may take, in milliseconds (etcd's value). After that the attempt fails.
pub const TLS_HANDSHAKE_TIMEOUT_MS: u64 = 10_000;
/// The number of TLS handshakes that one listener performs at the same time. Further connections wait until a handshake
/// ends or the oldest one exceeds [`TLS_HANDSHAKE_SLOT_MS`].
pub const TLS_HANDSHAKES_MAX: usize = 500;
/// The time that a TLS handshake keeps its slot while other connections wait, in milliseconds. After that the handshake
/// is aborted.
pub const TLS_HANDSHAKE_SLOT_MS: u64 = 1_000;

// An append message must fit through a peer's stream, with room for its envelope.
const _: () = assert!((APPEND_BYTES_MAX as usize + REQUEST_BYTES_MAX) * 2 < PEER_MESSAGE_BYTES_MAX);
// A valid request must fit into one entry. An entry must fit into one WAL record and into one message, because entries
// are never split.
const _: () = assert!(CHOSEN_REQUEST_BYTES_MAX + GRPC_OVERHEAD_BYTES < ENTRY_BYTES_MAX);
const _: () = assert!(ENTRY_BYTES_MAX + (1 << 10) < RECORD_BYTES_MAX);
const _: () = assert!(ENTRY_BYTES_MAX + APPEND_BYTES_MAX as usize + (1 << 10) < PEER_MESSAGE_BYTES_MAX);
// The queue of a peer must hold several full append messages.
const _: () = assert!(PEER_QUEUE_BYTES_MAX as u64 > APPEND_BYTES_MAX * 4);
const _: () = assert!(LOG_TAIL_BYTES_MIN <= LOG_TAIL_BYTES);
// A leader that keeps entries for a slow follower must still accept writes.
const _: () = assert!(LOG_TAIL_BYTES * LOG_TAIL_LEADER_FACTOR + UNCOMMITTED_BYTES_MAX < LOG_BYTES_MAX);
const _: () = assert!(ELECTION_MS >= 5 * HEARTBEAT_MS);
const _: () = assert!(TLS_HANDSHAKE_SLOT_MS <= TLS_HANDSHAKE_TIMEOUT_MS);
