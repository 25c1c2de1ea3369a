//! List options, whose values are separated by commas or whitespace.

use std::convert::Infallible;
use std::str::FromStr;

use tiebeam_node::split_list;

/// One occurrence of an option that lists node or host names.
#[derive(Clone, Debug)]
pub(crate) struct Names(Vec<String>);

impl FromStr for Names {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self(split_list(text).map(str::to_owned).collect()))
    }
}

impl Names {
    /// Returns the names of all occurrences.
    pub(crate) fn concat(lists: &[Self]) -> Vec<String> {
        lists.iter().flat_map(|list| list.0.clone()).collect()
    }
}
