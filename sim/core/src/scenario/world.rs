//! The world in which a scenario runs.
use crate::fields::Fields;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum World {
    /// Whole nodes, with their files and connections.
    Full,
    /// The core alone.
    Fast,
}

const WORLDS: [(&str, World); 2] = [("full", World::Full), ("fast", World::Fast)];

impl World {
    pub(super) fn read(fields: &mut Fields) -> World {
        let doc = "With `full`, the simulator runs whole members, with their files and connections. With `fast`, it \
                   runs only their core (Raft and the state machine), which is much faster but supports fewer kinds \
                   of faults and calls.";
        fields.choice("world", doc, &WORLDS, World::Full)
    }
}
