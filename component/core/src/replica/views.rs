//! Views and triggers: keeping them up to date, checking new definitions, and answering reads of them.

use std::rc::Rc;

use super::Replica;
use super::firing::{delay_ms, id_text};
use crate::api::{Answer, NamesPage};
use crate::refusal::{Refusal, quoted};
use crate::time::Turn;
use crate::triggers::definition::{Action, Condition, Definition};
use crate::triggers::{Stored, TRIGGERS_MAX};
use crate::types::catalog;
use crate::values::catalog::Catalog;
use crate::values::json;
use crate::views::VIEWS_MAX;
use crate::views::query::Query;

impl Replica {
    /// Passes the changes of the store on to views and triggers. Views then work on about so many rows.
    #[inline]
    pub(super) fn follow_changes(&mut self, rows: usize, turn: &mut Turn<'_>) {
        if !self.store.feed.changes.is_empty() || self.views.has_news() {
            self.follow(rows, turn);
        }
    }

    fn follow(&mut self, rows: usize, turn: &mut Turn<'_>) {
        let mut are_views_redefined = false;
        for change in std::mem::take(&mut self.store.feed.changes) {
            match Catalog::of(&change.cell) {
                Some((Catalog::Views, _)) => are_views_redefined = true,
                Some((Catalog::Triggers | Catalog::Runs, name)) => {
                    self.triggers.reload(&self.store, name, turn.now, delay_ms(&self.members, &self.name, turn));
                }
                Some((Catalog::Rights, _)) => {}
                None => {
                    self.views.note(&change);
                    self.triggers.note(&change.cell.name);
                }
            }
        }
        if are_views_redefined {
            self.views.redefine(&self.store);
        }
        self.views.advance(&self.store, rows, turn.now);
        for name in std::mem::take(&mut self.views.changed) {
            self.triggers.note(&name);
            self.watches.note_view(&name);
        }
        self.store.feed.has_keys = !self.views.is_empty() || self.triggers.has_waiting();
    }

    /// Refuses a definition that cannot work here, as far as the request alone did not tell.
    pub(super) fn check_definition(&self, within: Catalog, name: &str, text: &str) -> Result<(), Refusal> {
        let view = |name: &str| catalog::read(&self.store, Catalog::Views, name);
        let (most, what) = if within == Catalog::Views { (VIEWS_MAX, "views") } else { (TRIGGERS_MAX, "triggers") };
        if catalog::read(&self.store, within, name).is_none()
            && catalog::names_after(&self.store, within, "").count() >= most
        {
            return Err(Refusal::BadRequest(format!("there are {most} {what} already; delete one first")));
        }
        if within == Catalog::Views {
            return Query::of_view(name, &|other| if other == name { Some(text) } else { view(other) }).map(drop);
        }
        let Definition { when, action, .. } = Definition::parse(text)?;
        if let Condition::View(name, until) = &when {
            Query::of_view(name, &view)?.bound(until)?;
        }
        match action {
            Action::Post(post) => self.firing.hosts.check(&post.url).map_err(Refusal::Forbidden),
            Action::Write(_) => Ok(()),
        }
    }

    pub(super) fn read_view(
        &mut self,
        name: &str,
        until: Option<&str>,
        turn: &mut Turn<'_>,
    ) -> Result<Answer, Refusal> {
        self.follow_changes(0, turn);
        // Of a part of the data a minimum or a top may be anything.
        let is_complete = self.repair.is_complete();
        let view = match self.views.read(name, &self.store, turn.now) {
            Err(Refusal::NoSuchView) if until.is_some() && !is_complete => return Err(Refusal::NotYet),
            view => view?,
        };
        if let Some(until) = until
            && !(view.has_reached(until)? && is_complete)
        {
            return Err(Refusal::NotYet);
        }
        Answer::view(name, view, view.is_behind() || !is_complete)
    }

    pub(super) fn list(&self, within: Catalog, page: &NamesPage) -> Answer {
        let names = catalog::names_after(&self.store, within, &page.after);
        let view = |name: &Rc<str>| {
            let definition = catalog::read(&self.store, within, name)?;
            Some(format!(
                r#"{{"view":{},"definition":{definition},"bytes":{}}}"#,
                json::text(name),
                self.views.bytes(name)
            ))
        };
        match within {
            Catalog::Views => Answer::named("views", names, view, page),
            _ => Answer::named("triggers", names, |name| self.show_trigger(name), page),
        }
    }

    /// A trigger as JSON.
    pub(super) fn show_trigger(&self, name: &str) -> Option<String> {
        let Stored { id, definition, run, .. } = Stored::of(&self.store, name)?;
        let (state, attempts, error) = match run {
            Some(run) => (run.state(), run.attempts, run.error),
            None => {
                let when = Definition::parse(definition).ok()?.when;
                let refusal = when.is_reached(&self.store, &self.views).err();
                ("waiting", 0, refusal.map(|refusal| format!("{}: {}", quoted(when.subject()), refusal.message())))
            }
        };
        let error = error.map(|error| format!(r#","error":{}"#, json::text(&error))).unwrap_or_default();
        let (name, id) = (json::text(name), id_text(id));
        Some(format!(
            r#"{{"trigger":{name},"id":"{id}","state":"{state}","attempts":{attempts}{error},"definition":{definition}}}"#
        ))
    }
}
