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
        let doc = "full: whole nodes with their files and connections. fast: the core alone, with fewer kinds of faults and calls";
        fields.choice("world", doc, &WORLDS, World::Full)
    }
}
