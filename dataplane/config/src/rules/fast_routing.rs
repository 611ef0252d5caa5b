//! `*_query_rules_fast_routing`: maps user, schema and flag to a hostgroup. The lookup happens when
//! no rule with `apply` has matched.

use std::collections::{HashMap, HashSet};

use quorumsql_types::HostgroupId;

use crate::origin::{Origin, schema_names};

/// A fast-routing row without its schema, which is its key in [`FastRoutes`].
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FastRoute {
    /// `username`; an empty string matches every user without a row of its own.
    pub user: Box<str>,
    /// `flagIN`.
    pub flag: u32,
    /// `destination_hostgroup`.
    pub destination: HostgroupId,
}

/// The fast routes of one protocol, shared by the workers. Built by collecting `(schema, route)`
/// pairs.
#[derive(Debug, Default)]
pub struct FastRoutes {
    /// Each list is sorted by user and flag, for binary search.
    by_schema: HashMap<Box<str>, Vec<FastRoute>>,
    pub(super) flags: HashSet<u32>,
}

impl FromIterator<(String, FastRoute)> for FastRoutes {
    fn from_iter<I: IntoIterator<Item = (String, FastRoute)>>(rows: I) -> Self {
        let mut all = Self::default();
        for (schema, route) in rows {
            all.flags.insert(route.flag);
            all.by_schema
                .entry(schema.into())
                .or_insert_with(|| Vec::with_capacity(1))
                .push(route);
        }
        all.by_schema
            .values_mut()
            .for_each(|routes| routes.sort_unstable());
        all
    }
}

impl FastRoutes {
    pub(super) fn is_empty(&self) -> bool {
        self.by_schema.is_empty()
    }

    #[inline(never)] // keeps hashing out of the usual path
    pub(super) fn find(&self, origin: &Origin, flag: u32) -> Option<&FastRoute> {
        schema_names(&origin.schema).find_map(|schema| {
            let routes = self.by_schema.get(schema)?;
            let of = |user: &str| {
                routes
                    .binary_search_by(|route| (&*route.user, route.flag).cmp(&(user, flag)))
                    .ok()
            };
            routes.get(of(&origin.user).or_else(|| of(""))?)
        })
    }
}
