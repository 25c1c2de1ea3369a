//! The arguments of a call, which its handler decodes one by one.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tiebeam_wire::decode::{Decoder, Limits};
use tiebeam_wire::value::{Error, from_decoder, from_term};

use crate::term::Term;

pub(super) enum Arguments {
    Terms(std::vec::IntoIter<Term>),
    /// `count` encoded terms, the first of them at `offset`.
    Encoded {
        bytes: Bytes,
        offset: usize,
        count: usize,
    },
}

impl From<Vec<Term>> for Arguments {
    fn from(terms: Vec<Term>) -> Self {
        Self::Terms(terms.into_iter())
    }
}

impl Arguments {
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Terms(terms) => terms.len(),
            Self::Encoded { count, .. } => *count,
        }
    }

    pub(super) fn next<T: DeserializeOwned>(&mut self) -> Option<Result<T, Error>> {
        match self {
            Self::Terms(terms) => Some(from_term(&terms.next()?)),
            Self::Encoded {
                bytes,
                offset,
                count,
            } => {
                *count = count.checked_sub(1)?;
                let mut decoder = Decoder::new(bytes, *offset, &Limits::DEFAULT);
                let value = from_decoder(&mut decoder);
                *offset = decoder.position();
                if *count == 0 {
                    // A long call must not keep a large request in memory.
                    *bytes = Bytes::new();
                }
                Some(value)
            }
        }
    }
}
