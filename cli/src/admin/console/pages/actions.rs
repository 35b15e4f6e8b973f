//! The pages of an action: its plan with the question whether to run it, and then its output.

use super::{Context, Page, parts, strip};
use crate::admin::console::actions::{Action, Plan, Transcript};
use crate::admin::console::page_url::PageUrl;
use crate::admin::console::session::User;
use crate::admin::live::Health;
use crate::admin::prompt::{DRY_RUN_END, NOTHING_TO_DO};
use crate::output::{Code, Ended, printable};
use axum::http::StatusCode;
use maud::{Html, html};

pub(in crate::admin::console) fn forbidden(user: &User) -> Page {
    let section = html! {
        h1 { "Not allowed" }
        p { "Actions need the role operator, and your token has the role " (user.role.word()) ". Nothing was done." }
    };
    Page { status: StatusCode::FORBIDDEN, ..Page::new("Not allowed", [section]) }
}

pub(in crate::admin::console) fn not_started(action: &Action, why: &str) -> Page {
    let section = html! {
        h1 { "Nothing was done" }
        (banner(Health::Warning, why))
        p { a.button href=(PageUrl::Plan(action.clone())) { "Make a new plan" } }
    };
    Page::new("Nothing was done", [section])
}

fn banner(health: Health, message: &str) -> Html {
    html! {
        div.banner.(parts::class(health)) role="status" {
            (parts::symbol(health))
            div { @for line in parts::capitalised(message).lines() { p { (parts::prose(line)) } } }
        }
    }
}

fn output<'a>(label: &str, lines: impl Iterator<Item = &'a String>) -> Html {
    html! { pre role="group" aria-label=(label) tabindex="0" { @for line in lines { (printable(line)) "\n" } } }
}

fn command(transcript: &Transcript) -> Html {
    let line = transcript.words.join(" ");
    let copy = html! { button.quiet type="button" data-copy=(line) { "Copy" } };
    parts::card("The same on the command line", &copy, &output("Command", [&line].into_iter()))
}

pub(in crate::admin::console) fn plan(action: &Action, plan: Result<Plan, String>) -> Page {
    let Plan { transcript, index } = match plan {
        Ok(plan) => plan,
        Err(why) => return not_started(action, &why),
    };
    let is_possible = transcript.ended == Some(Ended::Success);
    let is_needed = !transcript.lines.iter().any(|line| line.starts_with(NOTHING_TO_DO));
    let query = serde_urlencoded::to_string(action).unwrap_or_default();
    let content = html! {
        @if !transcript.lines.is_empty() { (output("Plan", transcript.lines.iter().filter(|line| *line != DRY_RUN_END))) }
        @if let Some(ended) = transcript.ended.as_ref().filter(|_| !is_possible) { (banner(Health::Bad, ended.why())) }
        form.confirm method="post" action={ "/run?" (query) } {
            input type="hidden" name="index" value=(index);
            @if is_possible && is_needed {
                button.primary { (transcript.title) }
                a.button href="/" { "Cancel" }
            } @else {
                a.button href="/" { "Back to the overview" }
            }
        }
    };
    let heading = html! { h1 { (transcript.title) "?" } p.muted { "Nothing has been done yet." } };
    Page::new(
        transcript.title.clone(),
        [heading, parts::card("Plan", &html! {}, &content), command(&transcript)],
    )
}

pub(in crate::admin::console) fn job(
    context: Context<'_>,
    number: u64,
    transcript: Option<Transcript>,
) -> Page {
    let Some(transcript) = transcript else {
        return Page::missing(
            "This meta server does not know the action: another server has run it, or this one has restarted since. \
             The history shows what it has changed.",
        );
    };
    let state = match &transcript.ended {
        None => banner(Health::Unknown, "Running. It goes on if you leave this page."),
        Some(Ended::Success) => banner(Health::Good, "Done."),
        Some(Ended::Failure { code: Code::Unknown | Code::Interrupted, message }) => {
            banner(Health::Warning, message)
        }
        Some(failed) => banner(Health::Bad, failed.why()),
    };
    let interrupt = html! {
        @if transcript.ended.is_none() {
            form method="post" action="/interrupt" { input type="hidden" name="number" value=(number); button { "Interrupt" } }
        }
    };
    let sections = [
        html! { div.heading { h1 { (transcript.title) } div.tools { (interrupt) } } (state) },
        html! { @if !transcript.lines.is_empty() { (parts::card("Output", &html! {}, &output("Output", transcript.lines.iter()))) } },
        html! { @if !context.is_plain() { (parts::card("Slots", &html! {}, &strip::current(context.picture, None, |_| false))) } },
        command(&transcript),
    ];
    Page::new(transcript.title, sections)
}
