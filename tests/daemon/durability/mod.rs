//! No acknowledged write is lost to a crash, to damaged data or to a mistake of an operator.
mod corruption;
mod data_directories;
mod kill9;
mod last_copy;
mod repair;
