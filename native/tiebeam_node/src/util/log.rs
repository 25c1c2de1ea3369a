//! The crate's logging macros. They are those of `tracing`, except that system code queues its
//! events: see [`deferred_log`](super::deferred_log).
//!
//! The arguments are an optional `target:`, fields with plain names, and a format string.

macro_rules! event {
    ($level:ident, target: $target:expr, $($event:tt)+) => {
        if !$crate::util::deferred_log::is_deferred() {
            ::tracing::event!(target: $target, ::tracing::Level::$level, $($event)+);
        } else if let Some(event) = $crate::util::log::capture!(($level, $target) [] $($event)+) {
            $crate::util::deferred_log::enqueue(event);
        }
    };
    ($level:ident, $($event:tt)+) => {
        $crate::util::log::event!($level, target: module_path!(), $($event)+)
    };
}

/// Copies an event, unless no subscriber ever wants it. Each rule but the first moves one field
/// into the brackets.
macro_rules! capture {
    (($level:ident, $target:expr) [$($name:ident = $value:expr,)*] $text:literal $($args:tt)*) => {{
        use ::tracing::callsite::{DefaultCallsite, Identifier};

        static CALLSITE: DefaultCallsite = DefaultCallsite::new(&METADATA);
        static METADATA: ::tracing::Metadata<'static> = ::tracing::Metadata::new(
            concat!("event ", file!(), ":", line!()),
            $target,
            ::tracing::Level::$level,
            Some(file!()),
            Some(line!()),
            Some(module_path!()),
            ::tracing::field::FieldSet::new(
                &["message", $(stringify!($name)),*],
                Identifier(&CALLSITE),
            ),
            ::tracing::metadata::Kind::EVENT,
        );
        if $crate::util::deferred_log::may_be_enabled(::tracing::Level::$level, &CALLSITE) {
            Some($crate::util::deferred_log::OwnedEvent::new(
                &METADATA,
                &[&format_args!($text $($args)*), $(&$value),*],
            ))
        } else {
            None
        }
    }};
    ($site:tt $done:tt %$name:ident, $($rest:tt)+) => {
        $crate::util::log::capture!($site $done $name = %$name, $($rest)+)
    };
    ($site:tt $done:tt ?$name:ident, $($rest:tt)+) => {
        $crate::util::log::capture!($site $done $name = ?$name, $($rest)+)
    };
    ($site:tt $done:tt $name:ident, $($rest:tt)+) => {
        $crate::util::log::capture!($site $done $name = $name, $($rest)+)
    };
    ($site:tt $done:tt $name:ident = %$it:expr, $($rest:tt)+) => {
        $crate::util::log::capture!($site $done $name = ::tracing::field::display(&$it), $($rest)+)
    };
    ($site:tt $done:tt $name:ident = ?$it:expr, $($rest:tt)+) => {
        $crate::util::log::capture!($site $done $name = ::tracing::field::debug(&$it), $($rest)+)
    };
    ($site:tt [$($done:tt)*] $name:ident = $value:expr, $($rest:tt)+) => {
        $crate::util::log::capture!($site [$($done)* $name = $value,] $($rest)+)
    };
}

macro_rules! error {
    ($($event:tt)+) => { $crate::util::log::event!(ERROR, $($event)+) };
}

// A macro named `warn` cannot be exported, because of the attribute.
macro_rules! warning {
    ($($event:tt)+) => { $crate::util::log::event!(WARN, $($event)+) };
}

macro_rules! info {
    ($($event:tt)+) => { $crate::util::log::event!(INFO, $($event)+) };
}

macro_rules! debug {
    ($($event:tt)+) => { $crate::util::log::event!(DEBUG, $($event)+) };
}

pub(crate) use {capture, debug, error, event, info, warning as warn};
