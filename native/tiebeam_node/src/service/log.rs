//! Service logging: to `Logger` under a supervisor, and to stderr otherwise.

pub(super) mod parent;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::io::IsTerminal;

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Subscriber};
use tracing_log::{AsLog, LogTracer, NormalizeEvent};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;

use super::channel::Channel;
use super::channel::frame::Kind;
use super::dispatcher::request::Request;
use super::lifecycle::environment::Variables;
use crate::term::{Map, Term};
use crate::util::log::{error, warn};
use crate::util::log_filter::log_filter;

/// The filter used when `RUST_LOG` is unset.
const DEFAULT_FILTER: &str = "info,tiebeam=warn";

/// Maximum size of a message, in bytes. `Logger` truncates at about this size by default.
const MAX_MESSAGE_BYTES: usize = 8192;

/// Maximum size of a field's value, in bytes.
const MAX_FIELD_BYTES: usize = 1024;

/// Returns the layer that forwards events to the `Logger` of the supervising node, or `None` in a
/// remote service. [`run`](super::run) installs it, unless a global subscriber exists. Use it
/// to build a subscriber with further layers:
///
/// ```no_run
/// use tracing_subscriber::prelude::*;
///
/// # let opentelemetry = tracing_subscriber::layer::Identity::new();
/// tracing_subscriber::registry()
///     .with(tiebeam_node::service::logger_layer())
///     .with(opentelemetry)
///     .init();
/// ```
pub fn logger_layer<S>() -> Option<impl Layer<S> + Send + Sync + use<S>>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    let is_supervised = Variables::from_process().is_supervised();
    is_supervised.then_some(LoggerLayer)
}

/// Installs the default subscriber, unless there is one, and logs panics through it.
pub(crate) fn start(variables: &Variables) {
    let filter = log_filter()
        .as_deref()
        .unwrap_or(DEFAULT_FILTER)
        .parse::<Targets>();
    let fallback = || DEFAULT_FILTER.parse().unwrap_or_default();
    let mut targets = filter.as_ref().map_or_else(|_| fallback(), Targets::clone);
    // Panics and the spans of calls must pass any filter.
    if !targets.would_enable(module_path!(), &Level::ERROR) {
        targets = targets.with_target("tiebeam_node::service", Level::ERROR);
    }
    let stderr = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let output = match variables.text("LOG_FORMAT") {
        _ if variables.is_supervised() => LoggerLayer.boxed(),
        Some("json") => stderr.json().boxed(),
        _ => stderr.with_ansi(std::io::stderr().is_terminal()).boxed(),
    };
    let subscriber = tracing_subscriber::registry().with(targets).with(output);
    let is_installed = tracing::subscriber::set_global_default(subscriber).is_ok();
    // `init` may install its own logger, which then fails. A supervisor retries with OWN_LOGGER.
    if variables.is_supervised() && variables.text("OWN_LOGGER").is_none() {
        forward_log_crate();
    }
    if !is_installed {
        return;
    }
    if let Err(error) = filter {
        warn!("invalid RUST_LOG ({error}); use a level, or target=level,...");
    }
    std::panic::set_hook(Box::new(|panic| {
        let backtrace = Backtrace::capture();
        match backtrace.status() {
            BacktraceStatus::Captured => error!("{panic}\n{backtrace}"),
            _ => error!("{panic}"),
        }
    }));
}

/// Turns the records of the `log` crate into events, unless that crate has a logger.
pub(crate) fn forward_log_crate() {
    let _ = LogTracer::init_with_filter(LevelFilter::current().as_log());
}

struct LoggerLayer;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for LoggerLayer {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        if Request::is_span(attributes.metadata())
            && let Some(request) = Request::current()
        {
            // Most calls log nothing, so their fields are only built for an event.
            return span.extensions_mut().insert(request);
        }
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        span.extensions_mut().insert(fields);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        let mut extensions = span.extensions_mut();
        let mut fields = extensions.remove::<Fields>().unwrap_or_default();
        values.record(&mut fields);
        extensions.insert(fields);
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        // These are copies of reports that a BEAM node has logged itself.
        if event.metadata().target() == "beam" {
            return;
        }
        let mut fields = Fields::default();
        let spans = context.event_scope(event).into_iter();
        for span in spans.flat_map(|scope| scope.from_root()) {
            let extensions = span.extensions();
            if let Some(request) = extensions.get::<Request>() {
                fields.inherit(request.metadata());
                let function = request.function().into();
                fields.metadata.insert(Term::atom("function"), function);
            }
            if let Some(inherited) = extensions.get::<Fields>() {
                fields.inherit(&inherited.metadata);
            }
        }
        event.record(&mut fields);
        let normalized = event.normalized_metadata();
        let source = normalized.as_ref().unwrap_or(event.metadata());
        let level = match *source.level() {
            Level::ERROR => "error",
            Level::WARN => "warning",
            Level::INFO => "info",
            _ => "debug",
        };
        let record = [
            Term::atom(level),
            fields.message.into(),
            fields.metadata.into(),
            source.target().into(),
            source.file().unwrap_or_default().into(),
            source.line().unwrap_or_default().into(),
        ];
        let kind = if level == "error" {
            Kind::ErrorLog
        } else {
            Kind::Log
        };
        match Channel::get() {
            Some(channel) => channel.report(kind, &Term::tuple(record)),
            None => parent::report("log", &Term::tuple(record)),
        }
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    metadata: Map,
}

impl Fields {
    fn inherit(&mut self, metadata: &Map) {
        for (key, value) in metadata.iter() {
            self.metadata.insert(key.clone(), value.clone());
        }
    }

    fn insert(&mut self, field: &Field, value: impl Into<Term>) {
        // These hold the source of a record of the `log` crate.
        if !matches!(
            field.name(),
            "log.target" | "log.module_path" | "log.file" | "log.line"
        ) {
            self.metadata.insert(Term::atom(field.name()), value.into());
        }
    }
}

impl Visit for Fields {
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.insert(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.insert(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.insert(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        match value.is_finite() {
            true => self.insert(field, value),
            false => self.record_debug(field, &value),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => self.message = truncate(value, MAX_MESSAGE_BYTES),
            _ => self.insert(field, truncate(value, MAX_FIELD_BYTES)),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

fn truncate(text: &str, max: usize) -> String {
    match text.len() > max {
        true => format!("{} (truncated)", &text[..text.floor_char_boundary(max)]),
        false => text.to_owned(),
    }
}
