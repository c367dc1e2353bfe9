//! The supervisor's terminal output.

use std::fmt::Write as _;
use std::io::Write as _;

use serde::Deserialize;

use super::layout::Layout;
use crate::cli::probe::Probe;
use crate::config::node::NodeConfig;
use crate::config::supervisor::NODES_MAX;

/// Prints a line to standard output, ignoring write errors.
pub fn print_line(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{text}");
    let _ = out.flush();
}

pub fn url(layout: &Layout, node: &NodeConfig) -> String {
    format!("{}://{}", layout.config.tls.scheme(), node.api)
}

pub fn starting(layout: &Layout) -> String {
    let count = layout.config.nodes.len();
    let nodes = if count == 1 { "node" } else { "nodes" };
    format!(
        "accord | starting {count} {nodes}, data in {}",
        layout.dir.display()
    )
}

/// Returns the welcome text: the nodes' URLs, and example commands to paste.
pub fn welcome(layout: &Layout, has_keys: bool) -> String {
    let mut text = String::from("\nThe cluster is ready:\n");
    for node in &layout.config.nodes {
        writeln!(text, "  node {}  {}", node.id, url(layout, node))
            .expect("writing to a String cannot fail");
    }
    text.push_str("\nTry it in another terminal. Each command uses a different node:\n");
    for line in curl_lines(layout) {
        text.push_str("  ");
        text.push_str(&line);
        text.push('\n');
    }
    if layout.config.web.page {
        let url = url(layout, &layout.config.nodes[0]);
        writeln!(
            text,
            "\nOpen {url}/ to chat, watch the cluster, and kill a node."
        )
        .expect("writing to a String cannot fail");
    }
    if has_keys {
        let nodes = &layout.config.nodes;
        let is_sequence = nodes.iter().zip(1..).all(|(node, id)| node.id == id);
        let range = match nodes.len() {
            1 if is_sequence => "1".to_owned(),
            count if is_sequence => format!("1 to {count}"),
            _ => format!("an id up to {NODES_MAX}"),
        };
        writeln!(
            text,
            "\nKeys: {range} kills or restarts a node; s shows the status; q quits."
        )
        .expect("writing to a String cannot fail");
    }
    text
}

/// Returns commands that create a server and a channel, post a message and read it.
fn curl_lines(layout: &Layout) -> [String; 3] {
    const POST: &str = "curl -s -H 'content-type: application/json' -d";
    const ID: &str = r#"sed 's/.*"id":"\([^"]*\)".*/\1/'"#;
    let at = |index: usize| {
        url(
            layout,
            &layout.config.nodes[index % layout.config.nodes.len()],
        )
    };
    let messages = "/api/servers/$SERVER/channels/$CHANNEL/messages";
    [
        format!(
            "SERVER=$({POST} '{{\"name\":\"workshop\"}}' {}/api/servers | {ID})",
            at(0)
        ),
        format!(
            "CHANNEL=$({POST} '{{\"name\":\"general\"}}' {}/api/servers/$SERVER/channels | {ID})",
            at(1)
        ),
        format!(
            "{POST} '{{\"username\":\"ann\",\"message\":\"hello\"}}' {}{messages}; echo; \
             curl -s {}{messages}; echo",
            at(2),
            at(0)
        ),
    ]
}

/// The displayed fields of the `/api/cluster` response.
#[derive(Debug, Deserialize)]
struct Overview {
    groups: Groups,
    directory: Directory,
}

#[derive(Debug, Deserialize)]
struct Groups {
    open: u64,
    leading: u64,
}

#[derive(Debug, Deserialize)]
struct Directory {
    leader: Option<u64>,
    term: u64,
}

/// Fetches and prints the status of every node.
pub async fn state(layout: Layout, pids: Vec<Option<u32>>) {
    let probe = Probe::new(&layout.config);
    for (node, pid) in layout.config.nodes.iter().zip(pids) {
        let line = match pid {
            Some(pid) => format!("pid {pid}, {}", node_status(&probe, node).await),
            None => "down".to_owned(),
        };
        print_line(&format!(
            "accord | node {} at {}: {line}",
            node.id,
            url(&layout, node)
        ));
    }
}

async fn node_status(probe: &Probe, node: &NodeConfig) -> String {
    let ready = match probe.get(&node.api, "/readyz").await {
        Ok((200, _)) => "ready",
        _ => "not ready",
    };
    let Ok((200, body)) = probe.get(&node.api, "/api/cluster").await else {
        return ready.to_owned();
    };
    let Ok(Overview { groups, directory }) = serde_json::from_slice(&body) else {
        return ready.to_owned();
    };
    let leader = match directory.leader {
        Some(leader) => format!("node {leader}"),
        None => "unknown".to_owned(),
    };
    format!(
        "{ready}, leads {} of {} open groups, directory leader is {leader} in term {}",
        groups.leading, groups.open, directory.term
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::dev::Options;
    use crate::cli::dev::layout::plan;

    fn layout(count: u16) -> Layout {
        let options = Options {
            data_dir: "no/such".into(),
            nodes: Some(count),
            api_port: None,
            peer_port: None,
        };
        plan(&options).unwrap()
    }

    #[test]
    fn each_line_asks_another_node() {
        let lines = curl_lines(&layout(3));
        for (line, port) in lines.iter().zip([8_081, 8_082, 8_083]) {
            assert!(
                line.contains(&format!("127.0.0.1:{port}/api/servers")),
                "{line}"
            );
        }
        assert_eq!(
            lines[0],
            "SERVER=$(curl -s -H 'content-type: application/json' -d '{\"name\":\"workshop\"}' \
             http://127.0.0.1:8081/api/servers | sed 's/.*\"id\":\"\\([^\"]*\\)\".*/\\1/')"
        );
        assert!(curl_lines(&layout(1))[2].contains("127.0.0.1:8081"));
    }

    #[test]
    fn keys_are_explained_only_where_there_are_any() {
        assert!(welcome(&layout(3), true).contains("1 to 3 kills"));
        assert!(!welcome(&layout(3), false).contains("Keys"));
    }
}
