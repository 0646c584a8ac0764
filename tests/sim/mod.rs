//! Tests of the simulator as a whole: its command line, and runs of whole clusters. They may use `support`.
mod altered_runs;
mod churn;
mod client_checkers;
mod command_line;
mod crashes;
mod fast_world;
mod injected_bugs;
mod install;
mod names;
mod parts;
mod processes;
mod replay;
mod serve;
