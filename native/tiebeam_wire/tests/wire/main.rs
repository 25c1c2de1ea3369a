//! Integration tests of the wire formats. They share one binary, because each binary is linked and
//! run separately.

mod attributes;
mod beam_terms;
mod deferred;
mod elixir_data;
mod erlang_data;
#[cfg(feature = "erlang-term")]
mod erlang_term;
mod frames;
mod frames_properties;
mod garbage_frames;
mod garbage_terms;
mod golden_handshakes;
mod golden_terms;
mod ignored_errors;
mod messages;
mod misspelt_keys;
mod nil_defaults;
mod refused_structs;
mod releases;
mod signals;
mod structs;
mod support;
mod terms;
mod terms_in_serde;
mod values;
