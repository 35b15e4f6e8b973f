//! The page of one search index: its definition, and its size, progress and last error on each node.

use super::{Context, Page, lists, parts};
use crate::admin::console::page_url::{IndexQuery, PageUrl};
use crate::admin::console::reports::IndexReports;
use crate::admin::inspect::text::escaped;
use crate::admin::live::nodes::NodeLine;
use crate::admin::live::{Picture, figures};
use crate::output::printable;
use capstan_node_live_indexes::Schema;
use capstan_proto::ids::NodeId;
use capstan_proto::rpc::v1;
use capstan_proto::search_index::IndexRow;
use maud::{Html, html};

/// Returns the nodes to ask for the page: those that it lists, unless they are known to be down.
pub(in crate::admin::console) fn nodes_to_ask(picture: &Picture, query: &IndexQuery) -> Vec<NodeId> {
    if picture.view.topology.search_indexes.get(&query.name).is_none() {
        return Vec::new();
    }
    let lines = members(picture, &query.name);
    lists::page_of(&lines, query.from).filter(|line| !picture.is_down(line.id)).map(|line| line.id).collect()
}

/// Returns the nodes of all shards. Those that report errors come first, and then those that still build.
fn members<'a>(picture: &'a Picture, name: &str) -> Vec<&'a NodeLine> {
    let mut lines = Vec::from_iter(picture.nodes.iter().filter(|line| line.shard.is_some()));
    lines.sort_by_cached_key(|line| {
        usage(picture, line.id, name).map_or((true, true), |it| (it.failures == 0, it.indexed_percent == 100))
    });
    lines
}

/// Returns the index's figures in the usage report of `node`, which lists only some of its indexes.
fn usage<'a>(picture: &'a Picture, node: NodeId, name: &str) -> Option<&'a v1::IndexUsage> {
    picture.usage(node)?.indexes.iter().find(|index| index.name == name)
}

pub(in crate::admin::console) fn page(
    context: Context<'_>,
    query: &IndexQuery,
    reports: &IndexReports,
) -> Page {
    let picture = context.picture;
    let Some(row) = picture.view.topology.search_indexes.get(&query.name) else {
        return Page::missing("The cluster has no such search index.");
    };
    let title = format!("Index {}", printable(&row.name));
    let own =
        picture.findings.iter().filter(|(_, it)| parts::index_of(picture, it) == Some(row.name.as_str()));
    let findings = parts::findings(picture, own, &PageUrl::index(&row.name));
    let sections =
        [html! { h1 { (title) } }, findings, nodes(context, query, reports), definition(context, row)];
    Page::new(title, sections)
}

fn nodes(context: Context<'_>, query: &IndexQuery, reports: &IndexReports) -> Html {
    let lines = members(context.picture, &query.name);
    let head = html! {
        th { "Node" } th { "Role" } th.figure { "Keys" } th.figure { "Memory" } th.figure { "Built" }
        th.figure { "Errors" } th { "Last error" }
    };
    let rows = html! {
        @for line in lists::page_of(&lines, query.from) { (node_row(context, line, &query.name, reports)) }
    };
    let address = |from| PageUrl::Index(IndexQuery { from: Some(from), ..query.clone() });
    let content = html! {
        (parts::table("The index on each node", &head, &rows)) (lists::pager(lines.len(), query.from, address))
    };
    let note = html! {
        @if !context.user.may_act() { span.muted { "viewers see no keys and no error texts" } }
        @else if !context.shows_user_data() { span.muted { "keys and error texts need a current state" } }
    };
    parts::card("On each node", &note, &content)
}

fn node_row(context: Context<'_>, line: &NodeLine, name: &str, reports: &IndexReports) -> Html {
    let is_down = context.picture.is_down(line.id);
    let report = reports.get(&line.id).filter(|_| !is_down);
    let values = match report {
        Some(Ok(it)) => Some([it.keys, it.bytes, it.indexed_percent, it.failures]),
        // A node of an earlier release answers no question, but sends usage reports.
        Some(Err(_)) | None => usage(context.picture, line.id, name)
            .map(|it| [it.keys, it.bytes, it.indexed_percent, it.failures]),
    };
    let formats: [fn(u64) -> String; 4] = [figures::count, figures::bytes, figures::percent, figures::exact];
    let last_error = match report {
        None if is_down => parts::state(line.health, &line.state),
        None => html! { span.muted { "Asking the node…" } },
        Some(Err(why)) => html! { span.muted { "No answer: " (printable(&why.to_string())) } },
        Some(Ok(answer)) if answer.failures == 0 => html! { span.muted { "None" } },
        Some(Ok(_)) if !context.shows_user_data() => html! { span.muted { "Hidden" } },
        Some(Ok(answer)) => html! {
            code { (escaped(&answer.last_error_key)) } " " (escaped(answer.last_error.as_bytes()))
        },
    };
    html! {
        tr {
            td { a href=(PageUrl::Node(line.id)) { (line.name) } }
            td { (lists::role(line)) }
            @for (at, format) in formats.into_iter().enumerate() {
                td.figure { (figures::or_unknown(values.map(|values| values[at]), format)) }
            }
            td.text { (last_error) }
        }
    }
}

fn definition(context: Context<'_>, row: &IndexRow) -> Html {
    let shows_prefixes = context.shows_user_data();
    let content = match Schema::parse(&row.name, &row.parts) {
        Ok(schema) => outline(context, &schema, row),
        Err(_) if !shows_prefixes => html! { p.muted { "This server cannot parse the definition." } },
        Err(why) => {
            html! { p.muted { "This server cannot parse the definition: " (printable(&why.to_string())) } }
        }
    };
    let arguments = row.parts.iter().flatten().map(|argument| escaped(argument));
    let arguments = Vec::from_iter(arguments).join(" ");
    let content = html! { (content) @if shows_prefixes { details.arguments { summary { "All arguments" } code { (arguments) } } } };
    parts::card("Definition", &html! {}, &content)
}

fn outline(context: Context<'_>, schema: &Schema, row: &IndexRow) -> Html {
    let outline = schema.outline();
    let head = html! { th { "Field" } th { "Type" } th { "Read from" } };
    let fields = html! {
        @for field in &outline.fields {
            tr { td { (escaped(field.name)) } td { (field.kind) } td.text { code { (escaped(field.path)) } } }
        }
    };
    html! {
        dl.rows {
            dt { "Key type" } dd { (outline.key_type) }
            dt { "Prefixes" }
            dd {
                @for prefix in outline.prefixes {
                    @if prefix.is_empty() { "All keys " }
                    @else if !context.shows_user_data() { span.muted { "(hidden) " } }
                    @else { code { (escaped(prefix)) } " " }
                }
            }
            @if !row.aliases.is_empty() {
                dt { "Aliases" } dd { @for alias in &row.aliases { code { (printable(alias)) } " " } }
            }
        }
        (parts::table("Fields", &head, &fields))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::console::session::User;
    use crate::admin::fixtures::{PRIMARY, REPLICA, SHARD, free, node};
    use crate::admin::live::MetaReplies;
    use crate::admin::live::tests::{healthy, picture};
    use crate::admin::stale::Stale;
    use capstan_proto::access::Role;
    use capstan_proto::topology::{NodeRow, Row};

    const NAME: &str = "<b>/&?";

    fn with_index() -> (MetaReplies, IndexQuery) {
        let arguments = "PREFIX 1 item: SCHEMA cost AS price NUMERIC".split(' ').map(Vec::from).collect();
        let row = IndexRow { name: NAME.to_owned(), parts: vec![arguments], ..Default::default() };
        let mut replies = healthy();
        replies.view.topology.search_indexes.put(row.into());
        (replies, IndexQuery { name: NAME.to_owned(), from: None })
    }

    fn text_of(replies: MetaReplies, query: &IndexQuery, role: Role) -> String {
        let answer = v1::IndexAnswer {
            last_error: "<i>no number".to_owned(),
            last_error_key: b"item:\0\xff".to_vec().into(),
            failures: 90,
            ..Default::default()
        };
        let (picture, user) = (picture(replies), User { identity: None, role, has_session: true });
        let page = page(Context { picture: &picture, user: &user }, query, &[(PRIMARY, Ok(answer))].into());
        page.sections.into_iter().map(Html::into_string).collect()
    }

    #[test]
    fn last_error_is_shown_only_to_operators_and_only_with_a_current_state() {
        let (mut replies, query) = with_index();
        let text = text_of(replies.clone(), &query, Role::Operator);
        for part in ["Index &lt;b&gt;/&amp;?", ">HASH<", ">item:<", ">price<", ">NUMERIC<", ">cost<", ">90<"]
        {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert!(text.contains(r"item:\x00\xff</code> &lt;i&gt;no number"), "{text}");
        let of_viewer = text_of(replies.clone(), &query, Role::Viewer);
        replies.view = replies.view.marked(Stale::of(&v1::MembersReply::default()));
        for text in [of_viewer, text_of(replies, &query, Role::Owner)] {
            assert!(
                text.contains(">90<") && !text.contains("no number") && !text.contains("item:"),
                "{text}"
            );
        }
    }

    #[test]
    fn only_running_nodes_of_one_page_are_asked() {
        let (mut replies, query) = with_index();
        node(&mut replies.view, REPLICA).dead = true;
        assert_eq!(nodes_to_ask(&picture(replies.clone()), &query), [PRIMARY]);
        assert!(nodes_to_ask(&picture(replies.clone()), &IndexQuery::default()).is_empty());
        for number in 10..200 {
            let id = NodeId([number; 20]);
            let row = NodeRow { shard: Some(SHARD), ..free(id, "127.0.0.2", number.into()) };
            replies.view.topology.set(Row::Node(row));
            replies.view.reports.insert(id, Default::default());
        }
        assert_eq!(nodes_to_ask(&picture(replies), &query).len(), lists::ROWS_PER_PAGE - 1);
    }

    #[test]
    fn finding_about_an_index_links_to_its_page_and_to_the_manual() {
        let (mut replies, _) = with_index();
        replies.view.reports.entry(PRIMARY).or_default().health.paused_index = Some(NAME.to_owned());
        let picture = picture(replies);
        let text = parts::findings(&picture, picture.findings.iter(), &PageUrl::Shard(1)).into_string();
        for link in ["href=\"/index?name=%3Cb%3E%2F%26%3F\"", "href=\"/manual/index-not-built\""] {
            assert!(text.contains(link), "{link} in {text}");
        }
    }
}
