//! Tests the simulator's commands that work with real members: `real` and `replay`.
mod recordings;
mod scenarios;
