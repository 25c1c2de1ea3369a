//! Scenarios for one partition. The simulator runs whole clusters.
