//! The isolation levels, each defined by the cycles that it forbids. The names are those of Elle.
use std::fmt;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Isolation {
    ReadCommitted,
    StrongSessionReadCommitted,
    StrongReadCommitted,
    SnapshotIsolation,
    StrongSessionSnapshotIsolation,
    StrongSnapshotIsolation,
    /// Adya's level PL-2.99. It differs from serializability only for reads of predicates, which lists do not have.
    RepeatableRead,
    Serializable,
    StrongSessionSerializable,
    #[default]
    StrictSerializable,
}

/// A class of cycles. It includes each class whose two fields are at most as great.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cycles {
    pub shape: Shape,
    pub timing: Timing,
}

/// The dependencies through keys that a cycle may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shape {
    /// Only write-write dependencies.
    Writes,
    /// No read-write dependency.
    Flow,
    /// No two read-write dependencies in a row. These are the cycles that snapshot isolation forbids (Cerone and
    /// Gotsman, "Analysing snapshot isolation", 2016).
    Nonadjacent,
    Any,
}

/// The dependencies through time that a cycle may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timing {
    None,
    Session,
    RealTime,
}

impl Cycles {
    pub fn includes(self, other: Cycles) -> bool {
        other.shape <= self.shape && other.timing <= self.timing
    }

    /// Returns the classes that this one includes, each after those that it includes itself.
    pub fn parts(self) -> impl Iterator<Item = Cycles> {
        let shapes = [Shape::Writes, Shape::Flow, Shape::Nonadjacent, Shape::Any];
        let timings = [Timing::None, Timing::Session, Timing::RealTime];
        let all = timings.into_iter().flat_map(move |timing| shapes.map(|shape| Cycles { shape, timing }));
        all.filter(move |part| self.includes(*part))
    }
}

impl Isolation {
    /// Each level with its name, and with a sentence that says what it promises.
    pub const ALL: [(Isolation, &str, &str); 10] = [
        (
            Isolation::ReadCommitted,
            "read-committed",
            "A transaction sees its own appends, and otherwise only the final appends of committed transactions.",
        ),
        (
            Isolation::StrongSessionReadCommitted,
            "strong-session-read-committed",
            "As `read-committed`, and the transactions of each client commit in their order.",
        ),
        (
            Isolation::StrongReadCommitted,
            "strong-read-committed",
            "As `read-committed`, and a transaction commits after all that were acknowledged before it began.",
        ),
        (
            Isolation::SnapshotIsolation,
            "snapshot-isolation",
            "A transaction reads from one snapshot, and of two concurrent writers of a key at most one commits.",
        ),
        (
            Isolation::StrongSessionSnapshotIsolation,
            "strong-session-snapshot-isolation",
            "As `snapshot-isolation`, and a snapshot has the earlier transactions of its client.",
        ),
        (
            Isolation::StrongSnapshotIsolation,
            "strong-snapshot-isolation",
            "As `snapshot-isolation`, and a snapshot has all transactions that were acknowledged before.",
        ),
        (
            Isolation::RepeatableRead,
            "repeatable-read",
            "On lists this is the same as `serializable`. What PostgreSQL calls so is `snapshot-isolation`.",
        ),
        (Isolation::Serializable, "serializable", "The transactions seem to run one at a time, in some order."),
        (
            Isolation::StrongSessionSerializable,
            "strong-session-serializable",
            "As `serializable`, and the transactions of each client keep their order.",
        ),
        (
            Isolation::StrictSerializable,
            "strict-serializable",
            "As `serializable`, and a transaction comes after all that were acknowledged before it began.",
        ),
    ];

    pub(super) fn forbidden(self) -> Cycles {
        let (shape, timing) = match self {
            Isolation::ReadCommitted => (Shape::Flow, Timing::None),
            Isolation::StrongSessionReadCommitted => (Shape::Flow, Timing::Session),
            Isolation::StrongReadCommitted => (Shape::Flow, Timing::RealTime),
            Isolation::SnapshotIsolation => (Shape::Nonadjacent, Timing::None),
            Isolation::StrongSessionSnapshotIsolation => (Shape::Nonadjacent, Timing::Session),
            Isolation::StrongSnapshotIsolation => (Shape::Nonadjacent, Timing::RealTime),
            Isolation::RepeatableRead | Isolation::Serializable => (Shape::Any, Timing::None),
            Isolation::StrongSessionSerializable => (Shape::Any, Timing::Session),
            Isolation::StrictSerializable => (Shape::Any, Timing::RealTime),
        };
        Cycles { shape, timing }
    }
}

impl fmt::Display for Isolation {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(Isolation::ALL.iter().find(|(level, ..)| level == self).expect("each level is listed").1)
    }
}
