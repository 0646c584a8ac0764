//! Members are added, removed and moved to other addresses.
mod addresses;
mod churn;
mod names;
