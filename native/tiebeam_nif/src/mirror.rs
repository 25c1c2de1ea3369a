//! Conversions between the core's types and Elixir terms.
//!
//! [`mirror!`] lists only the names of an enum's variants and fields. The type of each field, in the
//! core, decides its term: bytes are a binary, a duration is milliseconds, a node is an atom, and
//! `None` is `nil`.

use std::sync::Arc;

use rustler::types::atom::nil;
use rustler::types::tuple::get_tuple;
use rustler::{Binary, Encoder, Env, Error, ListIterator, NifResult, Term};
use tiebeam_core::{Duration, NodeName};

use crate::dynamic_supervisor::millis;
use crate::terms::{binary, node_atom, node_name};

pub(crate) trait ToTerm {
    fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>>;
}

pub(crate) trait FromTerm: Sized {
    fn from_term(term: Term<'_>) -> NifResult<Self>;
}

/// Implements [`ToTerm`] (`encode`), [`FromTerm`] (`decode`) or `both` for an enum of the core.
///
/// A variant is its name as an atom, or a tuple of that atom and its fields, in the listed order.
/// `field = function` decodes a field with that function, and `Variant + CONSTANT` appends an
/// element to the encoded tuple.
///
/// The last form, `Term, Core: Variant, ...`, declares an atom enum for Rustler's own decoding, in
/// a map or as an argument.
macro_rules! mirror {
    (encode $core:ty {$(
        $variant:ident $(($($field:ident),+))? $({$($named:ident),+})? $(+ $constant:ident)?,
    )+}) => {
        impl $crate::mirror::ToTerm for $core {
            fn to_term<'a>(&self, env: rustler::Env<'a>) -> rustler::NifResult<rustler::Term<'a>> {
                #[derive(rustler::NifUnitEnum)]
                enum Tag {
                    $($variant),+
                }

                Ok(match self {$(
                    Self::$variant $(($($field),+))? $({$($named),+})? => {
                        let value = mirror!(
                            @tuple Tag::$variant
                            $($(, $crate::mirror::ToTerm::to_term($field, env)?)+)?
                            $($(, $crate::mirror::ToTerm::to_term($named, env)?)+)?
                            $(, $constant)?
                        );
                        rustler::Encoder::encode(&value, env)
                    }
                )+})
            }
        }
    };
    (decode $core:ty {$(
        $variant:ident
        $(($($field:ident $(= $field_decoder:ident)?),+))?
        $({$($named:ident $(= $named_decoder:ident)?),+})?,
    )+}) => {
        impl $crate::mirror::FromTerm for $core {
            fn from_term(term: rustler::Term<'_>) -> rustler::NifResult<Self> {
                #[derive(rustler::NifUnitEnum)]
                enum Tag {
                    $($variant),+
                }

                let (tag, mut fields) = $crate::mirror::split_tag(term)?;
                let value = match tag.decode()? {$(
                    Tag::$variant => {
                        $($(let $field = mirror!(@next fields $($field_decoder)?);)+)?
                        $($(let $named = mirror!(@next fields $($named_decoder)?);)+)?
                        Self::$variant $(($($field),+))? $({$($named),+})?
                    }
                )+};
                match fields.next() {
                    None => Ok(value),
                    Some(_) => Err(rustler::Error::BadArg),
                }
            }
        }
    };
    (both $core:ty {$($variants:tt)+}) => {
        mirror!(encode $core {$($variants)+});
        mirror!(decode $core {$($variants)+});
    };
    (@tuple $tag:expr) => { $tag };
    (@tuple $($element:expr),+) => { ($($element),+) };
    (@next $fields:ident) => {
        $crate::mirror::FromTerm::from_term($fields.next().ok_or(rustler::Error::BadArg)?)?
    };
    (@next $fields:ident $decoder:ident) => {
        $decoder($fields.next().ok_or(rustler::Error::BadArg)?)?
    };
    ($term:ident, $core:ident: $($variant:ident),+) => {
        #[derive(rustler::NifUnitEnum)]
        pub(crate) enum $term {
            $($variant),+
        }

        impl From<$term> for $core {
            fn from(term: $term) -> Self {
                match term {
                    $($term::$variant => Self::$variant),+
                }
            }
        }
    };
}

pub(crate) use mirror;

/// Splits a variant into its atom and its fields.
pub(crate) fn split_tag(term: Term<'_>) -> NifResult<(Term<'_>, std::vec::IntoIter<Term<'_>>)> {
    if term.is_atom() {
        return Ok((term, Vec::new().into_iter()));
    }
    let mut elements = get_tuple(term)?.into_iter();
    match elements.next() {
        Some(tag) if elements.len() > 0 => Ok((tag, elements)),
        _ => Err(Error::BadArg),
    }
}

pub(crate) fn list<'a>(
    env: Env<'a>,
    items: impl DoubleEndedIterator<Item = impl ToTerm>,
) -> NifResult<Term<'a>> {
    let mut list = Term::list_new_empty(env);
    for item in items.rev() {
        list = list.list_prepend(item.to_term(env)?);
    }
    Ok(list)
}

macro_rules! scalars {
    ($($scalar:ty),+) => {$(
        impl ToTerm for $scalar {
            fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
                Ok(self.encode(env))
            }
        }

        impl FromTerm for $scalar {
            fn from_term(term: Term<'_>) -> NifResult<Self> {
                term.decode()
            }
        }
    )+};
}

// Without `u8`, so that bytes cannot become a list by mistake.
scalars!(bool, u32, u64, usize);

macro_rules! tuple {
    ($($type:ident $element:ident),+) => {
        impl<$($type: ToTerm),+> ToTerm for ($($type),+) {
            fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
                let ($($element),+) = self;
                Ok(($($element.to_term(env)?),+).encode(env))
            }
        }

        impl<$($type: FromTerm),+> FromTerm for ($($type),+) {
            fn from_term(term: Term<'_>) -> NifResult<Self> {
                let ($($element),+) = term.decode()?;
                Ok(($($type::from_term($element)?),+))
            }
        }
    };
}

tuple!(A a, B b);
tuple!(A a, B b, C c);
tuple!(A a, B b, C c, D d);
tuple!(A a, B b, C c, D d, E e);

impl<T: ToTerm> ToTerm for &T {
    fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
        T::to_term(self, env)
    }
}

impl<T: FromTerm> FromTerm for Box<T> {
    fn from_term(term: Term<'_>) -> NifResult<Self> {
        T::from_term(term).map(Box::new)
    }
}

impl<T: ToTerm> ToTerm for Option<T> {
    fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
        match self {
            Some(value) => value.to_term(env),
            None => Ok(nil().encode(env)),
        }
    }
}

impl<T: FromTerm> FromTerm for Option<T> {
    fn from_term(term: Term<'_>) -> NifResult<Self> {
        (nil() != term).then(|| T::from_term(term)).transpose()
    }
}

impl<T: ToTerm> ToTerm for Vec<T> {
    fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
        list(env, self.iter())
    }
}

impl<T: FromTerm> FromTerm for Vec<T> {
    fn from_term(term: Term<'_>) -> NifResult<Self> {
        let items: ListIterator<'_> = term.decode()?;
        items.map(T::from_term).collect()
    }
}

impl ToTerm for Arc<[u8]> {
    fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
        Ok(binary(env, self).encode(env))
    }
}

impl FromTerm for Arc<[u8]> {
    fn from_term(term: Term<'_>) -> NifResult<Self> {
        Ok(term.decode::<Binary<'_>>()?.as_slice().into())
    }
}

impl ToTerm for Duration {
    fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
        Ok(millis(*self).encode(env))
    }
}

impl FromTerm for Duration {
    fn from_term(term: Term<'_>) -> NifResult<Self> {
        term.decode().map(Duration::from_millis)
    }
}

impl ToTerm for NodeName {
    fn to_term<'a>(&self, env: Env<'a>) -> NifResult<Term<'a>> {
        Ok(node_atom(env, self)?.encode(env))
    }
}

impl FromTerm for NodeName {
    fn from_term(term: Term<'_>) -> NifResult<Self> {
        node_name(term)
    }
}
