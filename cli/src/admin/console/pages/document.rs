//! The document around a page: its head, the navigation and the search box. Also the login page.

use super::Page;
use crate::admin::console::page_url::PageUrl;
use crate::admin::console::session::User;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use capstan_proto::rpc::v1;
use maud::{DOCTYPE, Html, html};

fn html_document(title: &str, body: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · Capstan" }
                link rel="icon" href="/assets/icon.svg";
                link rel="stylesheet" href="/assets/console.css";
                script type="module" src="/assets/console.js" {}
            }
            body { (body) }
        }
    }
}

/// Returns `page` as a response. `page_url` is `None` for a page that is the result of a form.
pub(in crate::admin::console) fn render(page: Page, user: &User, page_url: Option<&PageUrl>) -> Response {
    let live_url = page_url.filter(|page_url| page_url.is_live() && page.status.is_success());
    let (shards, sought) =
        if page.is_plain { ("Group", "Node or host") } else { ("Shards", "Key, slot or node") };
    let body = html! {
        a.skip href="#content" { "Skip to the content" }
        header.top {
            a.brand href="/" { img src="/assets/icon.svg" alt="" width="26" height="26"; "Capstan" }
            (navigation(page_url, shards))
            form.search role="search" action="/search" {
                input #search type="search" name="q" required maxlength="1024" aria-label=(sought)
                    placeholder=(sought) autocomplete="off" autocapitalize="off" spellcheck="false";
            }
            (account(user))
        }
        main #content data-updates=[live_url] {
            p #disconnected .banner.bad role="alert" hidden {
                "This page has lost its connection to the console, and may be out of date. It keeps trying."
            }
            div #sections { @for section in &page.sections { div.section { (section) } } }
        }
    };
    (page.status, html_document(&page.title, &body)).into_response()
}

/// Returns the links to the main pages. `shards` is the name of the page of shards.
fn navigation(page_url: Option<&PageUrl>, shards: &str) -> Html {
    let current = page_url.and_then(|page_url| match page_url {
        PageUrl::Overview(_) => Some("/"),
        PageUrl::Shards(_) | PageUrl::Shard(_) => Some("/shards"),
        PageUrl::Nodes(_) | PageUrl::Node(_) => Some("/nodes"),
        PageUrl::BigKeys => Some("/big-keys"),
        PageUrl::HotKeys => Some("/hot-keys"),
        PageUrl::SlowLog(_) => Some("/slow-log"),
        PageUrl::Settings(_) => Some("/settings"),
        PageUrl::History(_) | PageUrl::Event(_) => Some("/history"),
        PageUrl::Indexes | PageUrl::Index(_) => Some("/indexes"),
        PageUrl::Search(_) | PageUrl::Manual(_) | PageUrl::Plan(_) | PageUrl::Job(_) => None,
    });
    let entries = [
        ("/", "Overview"),
        ("/shards", shards),
        ("/nodes", "Nodes"),
        ("/indexes", "Indexes"),
        ("/history", "History"),
        ("/big-keys", "Big keys"),
        ("/hot-keys", "Hot keys"),
        ("/slow-log", "Slow log"),
        ("/settings", "Settings"),
    ];
    html! {
        nav aria-label="Pages" {
            @for (path, name) in entries {
                a href=(path) aria-current=[(current == Some(path)).then_some("page")] { (name) }
            }
        }
    }
}

fn account(user: &User) -> Html {
    html! {
        form.account method="post" action="/logout" {
            span {
                @if let Some(identity) = &user.identity { (v1::Credential::from(identity).name) " · " }
                (user.role.word())
            }
            @if user.has_session { button.quiet { "Log out" } }
        }
    }
}

/// Returns the login page, which leads on to `next`.
pub(in crate::admin::console) fn login(next: Option<&PageUrl>, failure: Option<&str>) -> Response {
    let body = html! {
        main.login {
            form.card method="post" action="/login" {
                h1.brand { img src="/assets/icon.svg" alt="" width="32" height="32"; "Log in to Capstan" }
                @if let Some(failure) = failure { p.banner.bad role="alert" { (failure) } }
                label for="token" { "Admin token" }
                input #token type="password" name="token" required autofocus autocomplete="current-password"
                    placeholder="capstan_…";
                input type="hidden" name="next" value=[next];
                button.primary { "Log in" }
                p.muted {
                    "An owner creates one with "
                    code { "capstan access create-token NAME --role viewer" }
                    ". For a dev cluster, open the URL that " code { "capstan dev" } " has printed."
                }
            }
        }
    };
    (StatusCode::UNAUTHORIZED, html_document("Log in", &body)).into_response()
}
