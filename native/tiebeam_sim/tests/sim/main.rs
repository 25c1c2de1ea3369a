//! Tests of the simulator. They share one binary, because each binary is linked and run
//! separately.

mod accidents;
mod figures;
mod kubernetes;
mod machines;
mod mutant_scenarios;
mod mutants;
mod ownership;
mod platform;
mod programs;
mod raft;
mod raft_exhaustive;
mod raft_mutants;
mod raft_partitions;
mod raft_transcripts;
mod ring;
mod scenarios;
mod seed;
mod smoke;
mod starts;
mod stops;
mod witness;
