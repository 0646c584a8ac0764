use std::{pin::pin, sync::atomic::Ordering::Relaxed, task::Waker};

use bytes::Bytes;
use detcd_core::{
    consensus::Message,
    format::wal::{HardState, Metadata},
    limits::CHECKPOINT_BACKLOG_MAX,
    proto::raftpb::{self, MessageType},
    replica::{Recovered, Status},
    state_machine::StateMachine,
    types::{ClusterId, Index, MemberId, Term},
};
use prost::Message as _;

use super::*;
use crate::{
    config::Config,
    peers,
    shared::{
        testing,
        testing::{Memory, Notes, snapshot},
    },
    storage::directory_id::{Beginning, DirectoryId},
};

/// A stand-in for a replica. It persists a batch after each [`Input::Unreachable`].
struct Stub {
    state_machine: StateMachine,
    committed: Index,
}

impl Step for Stub {
    fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        if let Input::Unreachable(_) = input {
            let hard_state = Some(HardState { term: Term(1), vote: Some(MemberId(1)), commit: Index(1) });
            let id = PersistId(1);
            let entries = Vec::new();
            out.push(Output::Persist(Persist { id, hard_state, entries, snapshot: None, sync: true }));
        }
    }

    fn state_machine(&self) -> &StateMachine {
        &self.state_machine
    }

    fn status(&self) -> Status {
        Status { committed: self.committed, applied: self.state_machine.applied(), ..testing::handle().status() }
    }

    fn unfinished(&self) -> Option<Work> {
        None
    }
}

struct Node {
    driver: Driver,
    handle: Handle,
    disk: Arc<Memory>,
    notes: Arc<Notes>,
}

impl Node {
    /// Creates a driver whose stub replica has applied one entry and has the commit index `committed`.
    async fn new(committed: Index) -> Node {
        let config = Config { checkpoint_entries: Some(0), ..Config::new("n1", "/data") };
        let (disk, notes) = (Arc::<Memory>::default(), Arc::<Notes>::default());
        let host = Host { disk: disk.clone(), probe: notes.clone(), ..testing::host() };
        let metadata = Metadata { member: MemberId(1), cluster: ClusterId(1) };
        let storage = Storage::create(&config, disk.clone(), metadata, &Recovered::default()).await.unwrap();
        let replica = Box::new(Stub { state_machine: *snapshot(1).0, committed });
        let handle = testing::handle_of(replica.status(), replica.state_machine());
        let directory = DirectoryId::open(disk.clone(), &config.data_dir, 1, Beginning::Joined).await.unwrap();
        let (snapshots, metrics) = (storage.snapshots().clone(), Arc::<Metrics>::default());
        let checkpoints = Checkpoints::new(&config, host.clone(), snapshots.clone(), None);
        let context =
            peers::Context::new(host.clone(), handle.clone(), &[], Arc::new(directory), snapshots, metrics.clone());
        let peers = Peers::new(context, config.heartbeat_ms);
        let driver = Driver::new(replica, storage, checkpoints, host, handle.clone(), peers, metrics);
        Node { driver, handle, disk, notes }
    }

    fn poll(&mut self) -> Poll<ExitReason> {
        pin!(&mut self.driver).poll(&mut Context::from_waker(Waker::noop()))
    }
}

/// Returns whether the driver starts a due checkpoint while a WAL write is in progress. The replica has yet to apply
/// the entries up to `committed`.
async fn begins_a_checkpoint(committed: Index) -> bool {
    let mut node = Node::new(committed).await;
    node.disk.stuck.store(true, Relaxed);
    for input in [DriverInput::Unreachable(MemberId(2)), DriverInput::Tick] {
        node.handle.push(input);
        assert!(node.poll().is_pending());
    }
    assert!(node.driver.storage.is_none(), "no write is under way");
    let began = |event: &NodeEvent| matches!(event, NodeEvent::CheckpointStarted { index: Index(1) });
    node.notes.0.lock().iter().any(began)
}

#[tokio::test]
async fn a_checkpoint_can_begin_during_a_write_of_the_log() {
    assert!(begins_a_checkpoint(Index(1)).await);
}

#[tokio::test]
async fn no_checkpoint_begins_while_many_recovered_entries_wait_to_be_applied() {
    assert!(begins_a_checkpoint(Index(1 + CHECKPOINT_BACKLOG_MAX)).await);
    assert!(!begins_a_checkpoint(Index(2 + CHECKPOINT_BACKLOG_MAX)).await);
}

#[tokio::test]
async fn a_removed_member_answers_pending_requests_before_it_exits() {
    let mut node = Node::new(Index(1)).await;
    let (reply, mut answer) = oneshot::channel();
    node.handle.push(DriverInput::Read { reply });
    node.handle.push(DriverInput::Removed);
    // This host's clock stands still, so the grace period for answers never ends by itself.
    for _ in 0..100 {
        assert!(node.poll().is_pending());
        tokio::task::yield_now().await;
    }
    assert!(matches!(answer.try_recv(), Err(oneshot::error::TryRecvError::Closed)), "the request fails");
    node.driver.grace = Some(Box::pin(std::future::ready(())));
    assert!(matches!(node.poll(), Poll::Ready(ExitReason::Failed(Failure::Removed { .. }))));
}

/// If the driver emptied the inbox any earlier, the inbox's limit would not count the requests that the driver has
/// taken but not yet handled.
#[tokio::test]
async fn the_driver_empties_its_inbox_once_earlier_inputs_are_handled() {
    let mut node = Node::new(Index(1)).await;
    node.driver.inputs.push_back(DriverInput::Tick);
    let (reply, mut view) = oneshot::channel();
    node.handle.push(DriverInput::View { reply });
    assert!(node.poll().is_pending());
    assert!(matches!(view.try_recv(), Err(oneshot::error::TryRecvError::Empty)));
    assert!(node.poll().is_pending());
    assert!(view.try_recv().is_ok());
}

/// Without a limit on the bytes per iteration, a follower would encode tens of megabytes at once when many delayed
/// appends arrive together.
#[tokio::test]
async fn an_iteration_takes_few_long_messages() {
    let mut node = Node::new(Index(1)).await;
    let entries = vec![raftpb::Entry { data: Some(Bytes::from(vec![7; WRITE_BYTES / 2])), ..Default::default() }];
    let append = raftpb::Message { r#type: Some(MessageType::MsgApp as i32), entries, ..Default::default() };
    let append = append.encode_to_vec();
    node.handle.push_all((0..5).map(|_| DriverInput::Message(Message::decode(&append).unwrap())));
    for left in [3, 1, 0] {
        assert!(node.poll().is_pending());
        assert_eq!(node.driver.inputs.len(), left);
    }
}
