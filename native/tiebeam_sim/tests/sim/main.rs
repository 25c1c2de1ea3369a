//! Tests of the simulator. They share one binary, because each binary is linked and run
//! separately.

mod accidents;
mod figures;
mod kubernetes;
mod leadership;
mod leadership_exhaustive;
mod leadership_mutants;
mod leadership_partitions;
mod leadership_transcripts;
mod machines;
mod mutant_scenarios;
mod mutants;
mod ownership;
mod platform;
mod programs;
mod ring;
mod scenarios;
mod seed;
mod smoke;
mod starts;
mod stops;
mod witness;
