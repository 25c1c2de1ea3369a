//! Fuzz targets for the public parsers, and for sequences of events in a whole core.

mod cluster;
mod wire;
