//! These checks cover what the users of a service usually rely on.
//!
//! A service, or a stand-in for one of its dependencies, reports to a check what it does. The check ends the run as
//! soon as a promise is broken, whichever task breaks it, and records events that explain what led to the failure.
mod applied;
mod cache;
mod exclusive;
mod fenced;
mod holds;
mod in_time;

pub use self::{applied::Applied, exclusive::Exclusive, exclusive::Inside, fenced::Fenced, holds::Holds};
