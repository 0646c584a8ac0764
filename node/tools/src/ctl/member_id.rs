//! Parses a member id that is given as a command-line argument.
use crate::{
    command::Args,
    error::{Error, Result},
    go,
};

pub fn id(args: &Args) -> Result<u64> {
    let [id] = args.texts("member ID is not provided")?;
    let wrong = |why| Error::bad_arguments(format!("bad member ID arg ({why}), expecting ID in Hex"));
    go::parse_hex(&id).map_err(|why| wrong(why).advise("the ids are in the first column of: member list"))
}
