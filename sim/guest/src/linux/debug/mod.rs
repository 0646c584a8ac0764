//! Lets a person look into a stopped process: `backtrace` names the functions of a thread, and `core_file` saves the
//! whole process for a debugger.
mod backtrace;
mod core_file;

pub use self::{
    backtrace::{Backtrace, backtrace},
    core_file::{CoreDump, ThreadState},
};
