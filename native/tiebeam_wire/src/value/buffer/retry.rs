//! Gives a term its next best form when all of its readers have failed on the best one.

use std::collections::HashSet;

use super::content::{Content, PROBE};
use super::fill::{Contest, Probe};
use super::form::Form;
use super::node::{View, digest};
use super::reader::Reader;
use super::{Run, Search};
use crate::value::Error;

impl<'de> Search<'_, 'de> {
    /// Rules out the forms that have failed in a pass. Returns whether there were any.
    pub(super) fn try_other_forms(&mut self, run: &Run<'de>) -> Result<bool, Error> {
        if run.outline.refusal.is_some() {
            // The best form may be right, although the buffer cannot tell.
            return Ok(false);
        }
        let input = self.input();
        let read: HashSet<_> = run.read_as_terms.iter().copied().collect();
        let (mut has_failed, mut doubtful) = (false, Vec::new());
        for contest in &run.outline.contested {
            let (view, readers) = (View::new(&input, contest.node), &contest.readers);
            // A `Term` that has read the term was its last reader.
            let is_read = contest.content.is_some_and(|it| read.contains(&it));
            let term = readers.iter().rposition(Reader::is_term);
            let term = term.filter(|_| is_read);
            let is_exact = self.plan.readers.contains_key(&view.node.id());
            if term.is_none() && !contest.has_misfit && !is_exact {
                continue;
            }
            let reached = &readers[..term.unwrap_or(readers.len())];
            let Some((chosen, form)) = self.plan.choose(&view, readers) else {
                continue;
            };
            if !self.plan.has_other_form(&view, reached, &form) {
                continue;
            }
            let failure = (view.node.id(), digest(&form));
            if contest.has_misfit || term.is_some_and(|it| chosen.index < readers[it].index) {
                has_failed |= self.plan.failed.insert(failure);
            } else if view.node.is_forked || !run.is_ok {
                doubtful.push((contest, failure));
            }
        }
        if has_failed {
            return Ok(true);
        }
        for (contest, failure) in doubtful {
            if self.is_untaken(contest, run)? && self.plan.failed.insert(failure) {
                if self.run(Probe::Trial)?.is_ok {
                    return Ok(true);
                }
                self.plan.failed.remove(&failure);
            }
        }
        Ok(false)
    }

    /// Whether all readers of a term were reached and have failed, as they do if it is sealed.
    fn is_untaken(&mut self, contest: &Contest<'de>, run: &Run<'de>) -> Result<bool, Error> {
        let is_reached = |index| index < run.events.len();
        if !contest.readers.iter().all(|it| is_reached(it.index)) {
            return Ok(false);
        }
        let sealed = self.run(Probe::Replace(contest.node.id(), Content::sealed(PROBE)))?;
        Ok(sealed.is_ok == run.is_ok && sealed.events.len() == run.events.len())
    }

    /// Whether a pass may have failed because the readers of a term need different forms.
    pub(super) fn has_untried_form(&self, run: &Run<'de>) -> bool {
        run.outline.contested.iter().any(|contest| {
            let view = View::new(&self.deserializer.input, contest.node);
            let form = self.plan.choose(&view, &contest.readers);
            let is_open =
                |form: &Form<'de>| self.plan.has_other_form(&view, &contest.readers, form);
            contest.node.is_forked && form.is_some_and(|(_, form)| is_open(&form))
        })
    }
}
