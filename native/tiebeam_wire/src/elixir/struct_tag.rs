//! Declares the module of a struct as a field, which serde preserves in every representation.

/// Defines a zero-sized type for a `__struct__` field, which reads and writes exactly one module.
///
/// Unlike `#[serde(rename = "Elixir.MyApp.User")]`, the field also applies behind serde's
/// `flatten`, `tag` and `untagged`.
///
/// Declare it first, so that skipped fields are written as `nil`. `#[serde(default)]` accepts a
/// map without the key, which is also what an enum with `#[serde(tag = "__struct__")]` passes to
/// its variants. The calling crate must depend on `serde` with the `derive` feature.
///
/// ```
/// use tiebeam_wire::elixir::{inspect, struct_tag};
/// use tiebeam_wire::value::to_term;
///
/// struct_tag!(UserTag = "Elixir.MyApp.User");
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct User {
///     #[serde(default)]
///     __struct__: UserTag,
///     id: u64,
/// }
///
/// let user = User { __struct__: UserTag::default(), id: 7 };
/// assert_eq!(inspect(&to_term(&user)?).to_string(), "%MyApp.User{id: 7}");
/// # Ok::<(), tiebeam_wire::value::Error>(())
/// ```
#[doc(hidden)]
#[macro_export]
macro_rules! __struct_tag {
    ($visibility:vis $name:ident = $module:literal) => {
        #[doc = concat!("The `__struct__` field of `", $module, "`.")]
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(::serde::Serialize, ::serde::Deserialize)]
        #[non_exhaustive]
        $visibility enum $name {
            /// The only accepted module.
            #[default]
            #[serde(rename = $module)]
            Module,
        }
    };
}
