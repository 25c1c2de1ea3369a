//! Computes each node's slot quota: weighted, bounded, and rounded to integers.

use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::identity::NodeName;

/// A node and its share.
#[derive(Debug)]
pub(super) struct Share<'a> {
    pub node: &'a NodeName,
    pub weight: i64,
    /// The number of preferred labels that the node has.
    pub preference: usize,
    /// The node's score for the task, which breaks ties.
    pub rank: u64,
    /// Number of slots held by or pinned to the node, excluding those pinned elsewhere.
    pub retained: usize,
    /// The bounds of the quota.
    pub min: usize,
    pub max: usize,
    /// The number of slots that the node should have.
    pub quota: usize,
    /// The exact share before rounding, in the unit that [`divide`] returns.
    pub fair: i64,
}

/// Sets the quota of each node: its share of `slots` by weight, rounded up or down, within its
/// bounds. Nodes that already have more are rounded up first, then preferred nodes; `manual`
/// reverses these two. Returns the unit of [`Share::fair`], which is the value of one slot.
pub(super) fn divide(shares: &mut [Share<'_>], slots: usize, manual: bool) -> i64 {
    let mut fixed: Vec<bool> = shares.iter().map(|_| false).collect();
    let (remaining, weights) = loop {
        let free = || shares.iter().zip(&fixed).filter(|(_, fixed)| !**fixed);
        let bound: usize = shares
            .iter()
            .zip(&fixed)
            .filter(|(_, fixed)| **fixed)
            .map(|(share, _)| share.quota)
            .sum();
        let remaining = (slots as i64 - bound as i64).max(0);
        let weights: i64 = free().map(|(share, _)| share.weight).sum();
        // The amount by which a share is outside its bounds, times the weights, so that no fraction
        // is lost.
        let clamp_error = |share: &Share<'_>| {
            let ideal = remaining * share.weight;
            // `clamp` would panic where the lower bound is above the upper one.
            let clamped = ideal
                .min(share.max as i64 * weights)
                .max(share.min as i64 * weights);
            clamped - ideal
        };
        let total: i64 = free().map(|(share, _)| clamp_error(share)).sum();
        // Freeze only the side with the larger violation. Redistribution may bring the other side
        // within bounds (as in CSS Flexible Box Layout, 9.7, resolving flexible lengths).
        let hits_bound = |share: &Share<'_>| match clamp_error(share) {
            0 => false,
            excess if excess > 0 => total >= 0,
            _ => total <= 0,
        };
        let binding: Vec<usize> = (0..shares.len())
            .filter(|&at| !fixed[at] && hits_bound(&shares[at]))
            .collect();
        if binding.is_empty() {
            break (remaining, weights);
        }
        for at in binding {
            let share = &mut shares[at];
            let low = remaining * share.weight < share.min as i64 * weights;
            share.quota = if low { share.min } else { share.max };
            fixed[at] = true;
        }
    };
    let unit = weights.max(1);
    let mut leftover = remaining;
    for (share, fixed) in shares.iter_mut().zip(&fixed) {
        if *fixed {
            share.fair = share.quota as i64 * unit;
        } else {
            share.fair = remaining * share.weight;
            share.quota = (share.fair / unit) as usize;
            leftover -= share.quota as i64;
        }
    }
    let mut rounded: Vec<usize> = (0..shares.len())
        .filter(|&at| !fixed[at] && shares[at].fair % unit != 0)
        .collect();
    rounded.sort_by_key(|&at| {
        let share = &shares[at];
        let (surplus, wants) = (usize::from(share.retained > share.quota), share.preference);
        let first = if manual {
            (wants, surplus)
        } else {
            (surplus, wants)
        };
        Reverse((first, share.fair % unit, share.rank, share.node))
    });
    for &at in rounded.iter().take(leftover.max(0) as usize) {
        shares[at].quota += 1;
    }
    unit
}
