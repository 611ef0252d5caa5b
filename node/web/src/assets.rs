//! The console's files, which are part of the binary.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse as _;
use axum::routing::get;

use crate::reply::{SharedBody, text_of};

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../assets/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = files![
    "action.js",
    "anchor.js",
    "api.js",
    "changes.js",
    "chart.js",
    "consequences.js",
    "console.css",
    "dom.js",
    "format.js",
    "icon.svg",
    "index.html",
    "locks.js",
    "main.js",
    "pages.css",
    "pages/agents.js",
    "pages/config.js",
    "pages/cutover.js",
    "pages/day.js",
    "pages/failover.js",
    "pages/nodes.js",
    "pages/overview.js",
    "pages/promotion.js",
    "pages/rules.js",
    "pages/servers.js",
    "pages/sessions.js",
    "pages/settings.js",
    "pages/statements.js",
    "pages/workload.js",
    "poller.js",
    "problems.js",
    "rows.js",
    "servers.js",
    "shell.js",
    "table.js",
    "terms.js",
    "topology.css",
    "topology.js",
    "writers.js",
];

pub(crate) fn router<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.iter().fold(Router::new(), |router, &(name, text)| {
        let mut hasher = DefaultHasher::new();
        text.hash(&mut hasher);
        let tag = format!("W/\"{:016x}\"", hasher.finish());
        let body = Arc::new(SharedBody::new(media_type(name), text));
        let serve = move |request: HeaderMap| async move {
            let response = if text_of(&request, "if-none-match") == Some(&tag) {
                StatusCode::NOT_MODIFIED.into_response()
            } else {
                body.reply(&request)
            };
            // The browser revalidates each time, so that an upgrade shows at the next reload.
            let caching = [(header::CACHE_CONTROL, "no-cache")];
            (caching, [(header::ETAG, tag)], response)
        };
        let path = name.strip_suffix("index.html").unwrap_or(name);
        router.route(&format!("/{path}"), get(serve))
    })
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    }
}
