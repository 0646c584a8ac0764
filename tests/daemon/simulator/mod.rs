//! The simulator's commands for real members: `real` and `replay`.
mod recordings;
mod scenarios;
