//! The state of a cluster at one moment follows from the events before it.
use detcd_core::{
    event::{MessageKind, NodeEvent, Role},
    types::{Index, MemberId, PersistId, Term},
};
use detcd_engine::report::moment::Moment;
use detcd_history::{Event, Nanos, NodeNumber, Stamped};

#[test]
fn a_moment_has_what_is_written_and_what_is_on_its_way() {
    let n1 = NodeNumber(1);
    let n2 = NodeNumber(2);
    let node = |event| Event::Node { node: n1, event };
    let persist = |number, index| NodeEvent::PersistStarted {
        persist: PersistId(number),
        term: Term(2),
        vote: Some(MemberId(0x1000_0001)),
        commit: Index(index - 1),
        last: Some((Index(index), Term(2))),
        snapshot: None,
    };
    let sent = |index| NodeEvent::Sent {
        to: MemberId(0x1000_0002),
        kind: MessageKind::Append,
        term: Term(2),
        index: Index(index),
        commit: Index(4),
        entries: 0,
        rejects: false,
    };
    let received = NodeEvent::Received {
        from: MemberId(0x1000_0001),
        kind: MessageKind::Append,
        term: Term(2),
        index: Index(5),
        rejects: false,
    };
    let events = [
        Event::Started { node: n1, member: 0x1000_0001 },
        Event::Started { node: n2, member: 0x1000_0002 },
        node(NodeEvent::RoleChanged { role: Role::Leader, term: Term(2), leader: Some(MemberId(0x1000_0001)) }),
        node(persist(1, 5)),
        node(persist(2, 6)),
        node(NodeEvent::Persisted { persist: PersistId(1) }),
        node(sent(4)),
        node(sent(5)),
        node(sent(6)),
        Event::Node { node: n2, event: received },
        Event::Fault { fault: "pause/1 on n2".into(), on: true, is_harmless: false },
    ];
    let stamped = (0..).zip(events).map(|(sequence, event)| Stamped { at: Nanos(sequence), sequence, event });
    let text = Moment::after(&stamped.collect::<Vec<_>>()).to_string();
    for line in [
        "n1: leader in term 2; runs since 0.000000s",
        "  disk      term 2, vote for 10000001, entries to 5 (term 2), committed to 4",
        "  writing   term 2, vote for 10000001, entries to 6 (term 2), committed to 5",
        "  10000001 to 10000002: append, term 2, index 6, sent at 0.000000s",
        "open calls: none",
        "  pause/1 on n2, since 0.000000s",
    ] {
        assert!(text.lines().any(|other| other == line), "{line}\nis not in\n{text}");
    }
    assert_eq!(text.matches("append").count(), 1, "{text}");
}
