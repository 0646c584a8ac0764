//! All tests of this package but that of the model, in one binary.
mod real;
mod tidy;
