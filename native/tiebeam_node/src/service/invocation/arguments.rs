//! The arguments of a call, which its handler decodes one by one.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tiebeam_wire::decode::{Decoder, Limits};
use tiebeam_wire::value::{Error, RowPlan, from_rows, from_term};

use crate::service::channel::frame::Rows;
use crate::service::contract::Type;
use crate::term::Term;

pub(crate) enum Arguments {
    Terms(std::vec::IntoIter<Term>),
    /// `count` encoded terms, the first of them at `offset`.
    Encoded {
        bytes: Bytes,
        offset: usize,
        count: usize,
        rows: Rows,
        /// The plans of the remaining terms in reverse order, if they have rows.
        plans: Vec<Option<RowPlan>>,
    },
}

impl From<Vec<Term>> for Arguments {
    fn from(terms: Vec<Term>) -> Self {
        Self::Terms(terms.into_iter())
    }
}

impl Arguments {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Terms(terms) => terms.len(),
            Self::Encoded { count, .. } => *count,
        }
    }

    pub(crate) fn has_rows(&self) -> bool {
        matches!(self, Self::Encoded { rows, .. } if *rows == Rows::ArgumentsAndReply)
    }

    /// Prepares to read the rows in the arguments of a method with these parameters.
    pub(crate) fn follow_plans(&mut self, parameters: &[(&'static str, Type)]) {
        if self.has_rows()
            && let Self::Encoded { plans, .. } = self
        {
            plans.extend(parameters.iter().rev().map(|(_, ty)| ty.plan.clone()));
        }
    }

    pub(crate) fn next<T: DeserializeOwned>(&mut self) -> Option<Result<T, Error>> {
        match self {
            Self::Terms(terms) => Some(from_term(&terms.next()?)),
            Self::Encoded {
                bytes,
                offset,
                count,
                plans,
                ..
            } => {
                *count = count.checked_sub(1)?;
                let plan = plans.pop().flatten();
                let mut decoder = Decoder::new(bytes, *offset, &Limits::DEFAULT);
                let mut value = from_rows(&mut decoder, plan.as_ref());
                *offset = decoder.position();
                if *count == 0 {
                    // Leftover terms mean that some value was read from another one's term. After
                    // an error, the decoder has not moved.
                    if value.is_ok()
                        && let Err(error) = decoder.end()
                    {
                        value = Err(error.into());
                    }
                    // A long call must not keep a large request in memory.
                    *bytes = Bytes::new();
                }
                Some(value)
            }
        }
    }
}
