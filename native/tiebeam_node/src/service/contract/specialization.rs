//! Chooses how to encode and describe a type by the traits that it implements.
//!
//! Generated code calls a method on `&&&Of<T>`. Method resolution removes one `&` at a time until
//! it finds an implementation whose bounds hold, so the implementation with the most `&` has
//! priority ("autoref specialization"). This works because `T` is concrete in generated code.

use std::fmt::Display;
use std::marker::PhantomData;

use serde::Serialize;

use crate::service::handle::scope::encode_reply;
use crate::service::invocation::{Failure, Outcome};
use crate::service::responder::reply::Reply;

/// Stack size for dropping a reply that is too deep to encode. Only the used part takes memory.
const DROP_STACK: usize = 1 << 30;

/// Stands for the type `T`.
pub struct Of<T: ?Sized>(PhantomData<T>);

impl<T: ?Sized> Of<T> {
    pub const TYPE: Self = Self(PhantomData);

    pub fn value(_: &T) -> Self {
        Self::TYPE
    }
}

/// Names the error type of a `Result`, which an alias may hide.
pub trait Fallible {
    type Error;
}

impl<T, E> Fallible for Result<T, E> {
    type Error = E;
}

/// Encodes a value with serde.
pub struct Serialized;

impl Serialized {
    pub fn encode<T: Serialize>(self, value: &T) -> Outcome {
        encode_reply(|format| Reply::encode(value, format))
    }
}

/// Encodes a `Result` with the error as its message.
pub struct Displayed;

impl Displayed {
    pub fn encode<T: Serialize, E: Display>(self, result: &Result<T, E>) -> Outcome {
        // The alternate format makes `anyhow` and `eyre` include the causes.
        Serialized.encode(&result.as_ref().map_err(|error| format!("{error:#}")))
    }
}

pub mod traits {
    use serde::{Deserialize, Serialize};

    use super::{DROP_STACK, Displayed, Failure, Of, Outcome, Serialized};
    use crate::service::contract::Type;
    use crate::service::contract::probe;
    use crate::service::handle::short_name;

    pub trait EncodeTypedError {
        fn encoder(&self) -> Serialized {
            Serialized
        }
    }
    impl<T, E: Serialize> EncodeTypedError for &&Of<Result<T, E>> {}

    pub trait EncodeErrorMessage {
        fn encoder(&self) -> Displayed {
            Displayed
        }
    }
    impl<T, E> EncodeErrorMessage for &Of<Result<T, E>> {}

    pub trait EncodeValue {
        fn encoder(&self) -> Serialized {
            Serialized
        }
    }
    impl<T> EncodeValue for Of<T> {}

    pub trait DropOnLargeStack<T> {
        fn drop_reply(&self, value: T, outcome: &Outcome);
    }
    impl<T: Send> DropOnLargeStack<T> for &Of<T> {
        fn drop_reply(&self, value: T, outcome: &Outcome) {
            if let Err(Failure::TooDeep(_)) = outcome {
                let thread = std::thread::Builder::new().stack_size(DROP_STACK);
                // If the thread cannot be spawned, the value is dropped here.
                std::thread::scope(|scope| _ = thread.spawn_scoped(scope, move || drop(value)));
            }
        }
    }

    pub trait DropInPlace<T> {
        fn drop_reply(&self, _: T, _: &Outcome) {}
    }
    impl<T> DropInPlace<T> for Of<T> {}

    pub trait DescribeByProbe {
        fn describe(&self) -> Type;
    }
    impl<T: Deserialize<'static>> DescribeByProbe for &Of<T> {
        fn describe(&self) -> Type {
            probe::describe::<T>()
        }
    }

    pub trait DescribeStr {
        fn describe(&self) -> Type {
            Type::basic("string")
        }
    }
    impl DescribeStr for &Of<str> {}

    pub trait DescribeAsTerm {
        fn describe(&self) -> Type;
    }
    impl<T: ?Sized> DescribeAsTerm for Of<T> {
        fn describe(&self) -> Type {
            Type::unknown(short_name(std::any::type_name::<T>()))
        }
    }

    pub trait DescribeTypedError {
        fn describe_error(&self, described: Type) -> Type {
            described
        }
    }
    impl<E: Serialize> DescribeTypedError for &Of<E> {}

    pub trait DescribeErrorMessage {
        fn describe_error(&self, _: Type) -> Type {
            Type::basic("string")
        }
    }
    impl<E> DescribeErrorMessage for Of<E> {}
}
