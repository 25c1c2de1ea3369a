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
    pub kept: usize,
    /// The bounds of the quota.
    pub least: usize,
    pub most: usize,
    /// The number of slots that the node should have.
    pub quota: usize,
    /// The exact share before rounding, in the unit that [`divide`] returns.
    pub fair: i64,
}

/// Sets the quota of each node: its share of `slots` by weight, rounded up or down, within its
/// bounds. Nodes that already have more are rounded up first, then preferred nodes; `by_hand`
/// reverses these two. Returns the unit of [`Share::fair`], which is the value of one slot.
pub(super) fn divide(shares: &mut [Share<'_>], slots: usize, by_hand: bool) -> i64 {
    let mut fixed: Vec<bool> = shares.iter().map(|_| false).collect();
    let (left, weights) = loop {
        let free = || shares.iter().zip(&fixed).filter(|(_, fixed)| !**fixed);
        let bound: usize = shares
            .iter()
            .zip(&fixed)
            .filter(|(_, fixed)| **fixed)
            .map(|(share, _)| share.quota)
            .sum();
        let left = (slots as i64 - bound as i64).max(0);
        let weights: i64 = free().map(|(share, _)| share.weight).sum();
        // The amount by which a share is outside its bounds, times the weights, so that no fraction
        // is lost.
        let outside = |share: &Share<'_>| {
            let wanted = left * share.weight;
            // `clamp` would panic where the lower bound is above the upper one.
            let within = wanted
                .min(share.most as i64 * weights)
                .max(share.least as i64 * weights);
            within - wanted
        };
        let total: i64 = free().map(|(share, _)| outside(share)).sum();
        // Freeze only the side with the larger violation. Redistribution may bring the other side
        // within bounds (as in CSS Flexible Box Layout, 9.7, resolving flexible lengths).
        let binds = |share: &Share<'_>| match outside(share) {
            0 => false,
            more if more > 0 => total >= 0,
            _ => total <= 0,
        };
        let binding: Vec<usize> = (0..shares.len())
            .filter(|&at| !fixed[at] && binds(&shares[at]))
            .collect();
        if binding.is_empty() {
            break (left, weights);
        }
        for at in binding {
            let share = &mut shares[at];
            let low = left * share.weight < share.least as i64 * weights;
            share.quota = if low { share.least } else { share.most };
            fixed[at] = true;
        }
    };
    let unit = weights.max(1);
    let mut over = left;
    for (share, fixed) in shares.iter_mut().zip(&fixed) {
        if *fixed {
            share.fair = share.quota as i64 * unit;
        } else {
            share.fair = left * share.weight;
            share.quota = (share.fair / unit) as usize;
            over -= share.quota as i64;
        }
    }
    let mut rounded: Vec<usize> = (0..shares.len())
        .filter(|&at| !fixed[at] && shares[at].fair % unit != 0)
        .collect();
    rounded.sort_by_key(|&at| {
        let share = &shares[at];
        let (has, wants) = (usize::from(share.kept > share.quota), share.preference);
        let first = if by_hand { (wants, has) } else { (has, wants) };
        Reverse((first, share.fair % unit, share.rank, share.node))
    });
    for &at in rounded.iter().take(over.max(0) as usize) {
        shares[at].quota += 1;
    }
    unit
}
