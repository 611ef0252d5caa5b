//! Decides which sources a call reads. The rules judge the call for each source, as a call on that
//! source's target and schema.

use std::collections::HashMap;
use std::sync::Arc;

use quorumsql_ai_retrieval::config::Source;
use quorumsql_ai_sql::skip::SkipReason;
use quorumsql_ai_tool::Arguments;
use serde_json::Value;

use crate::request::Request;
use crate::rules::{Action, RuleInput, Rules, Verdict};
use crate::scope::Scope;
use crate::tool::Tool;

/// The sources of a caller's targets, each with the rules' verdict on one call.
#[derive(Default)]
pub(crate) struct SourceVerdicts(Vec<(Arc<Source>, Arc<Verdict>)>);

impl SourceVerdicts {
    /// Judges `call` for each source. The list is empty for a tool that reads no sources.
    pub(crate) fn new(request: &Request, tool: &Tool, rules: &Rules, call: &RuleInput<'_>) -> Self {
        let rag = request.server.services.rag.current();
        let sources: Vec<_> = match tool.scope {
            Scope::Rag => rag.active().collect(),
            Scope::RagAdmin => rag.sources.iter().collect(),
            _ => return Self::default(),
        };
        let mut all = Vec::new();
        let mut known = HashMap::new();
        for source in sources {
            // A target without a server stays in the call, because its sources decide between an
            // error and unchecked hits. A target with `active = 0` does not.
            let target = request.config.target(&source.target_id).filter(|it| {
                request.caller.user.has_target(&it.id)
                    && SkipReason::parse(&it.skip_reason) != Some(SkipReason::Inactive)
            });
            let Some(target) = target else { continue };
            let schema = source.schema.as_deref();
            let verdict = known.entry((&target.id, schema)).or_insert_with(|| {
                let input = RuleInput {
                    target: Some(target),
                    schema,
                    ..call.clone()
                };
                Arc::new(rules.evaluate(&input, request.config.settings.block_by_default))
            });
            all.push((Arc::clone(source), Arc::clone(verdict)));
        }
        Self(all)
    }

    /// The sources on which the call may run, and the other sources.
    pub(super) fn open_and_closed(&self) -> (Vec<&Source>, Vec<&Source>) {
        let those = |is_open: bool| {
            let all = self.0.iter();
            let those = all.filter(|(_, verdict)| (verdict.action == Action::Run) == is_open);
            those.map(|(source, _)| &**source).collect()
        };
        (those(true), those(false))
    }

    /// Drops the sources of all other targets.
    pub(crate) fn keep_target(&mut self, id: &str) {
        self.0.retain(|(source, _)| source.target_id == id);
    }

    /// The verdict on the whole call, and the sources that the call reads; `None` without sources.
    ///
    /// A closed source is left out, but refuses a call that names it or has no other source. A call
    /// runs once, so it also leaves out the sources for which the rules make other arguments.
    pub(crate) fn decide(mut self, arguments: &Arguments) -> Option<(Verdict, Vec<Arc<Source>>)> {
        let (first, leading) = self.0.iter().min_by_key(|(source, verdict)| {
            let rank = match (is_named(source, arguments), verdict.action == Action::Run) {
                (true, false) => 0,
                (true, true) => 1,
                (false, true) => 2,
                (false, false) => 3,
            };
            (rank, verdict.rewritten.is_some())
        })?;
        let mut whole = Verdict::clone(leading);
        // Rewritten arguments may name other sources.
        if is_named(first, arguments) && whole.rewritten.is_none() {
            self.0.retain(|(source, _)| is_named(source, arguments));
        }
        self.0.retain(|(_, verdict)| whole.merge(verdict));
        Some((
            whole,
            self.0.into_iter().map(|(source, _)| source).collect(),
        ))
    }
}

fn is_named(source: &Source, arguments: &Arguments) -> bool {
    let filters = arguments.value("filters").unwrap_or(&Value::Null);
    let lists = ["source_ids", "source_names"].map(|name| filters[name].as_array());
    let single = ["source_id", "name"].map(|name| arguments.value(name));
    let mut names = lists
        .into_iter()
        .flatten()
        .flatten()
        .chain(single.into_iter().flatten());
    names.any(|name| *name == source.name || *name == source.id)
}
