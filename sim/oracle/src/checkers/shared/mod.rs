//! Code that several checkers share.
pub mod clocks;
pub mod config;
pub mod expected_tables;
pub mod finding;
pub mod healthy;
pub mod key_model;
pub mod latest_config;
pub mod log_replay;
pub mod member_log;
pub mod member_pasts;
pub mod network_delays;
pub mod newest_answer;
pub mod own_view;
pub mod per_node;
