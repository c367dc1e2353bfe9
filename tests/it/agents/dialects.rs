//! Model servers differ, and each is understood (`accord_jepsen::agents::Dialect`).

use accord_jepsen::agents::Dialect;
use serde_json::Value;

use super::{endpoint, reply_to, single_node, with_replies};
use crate::support::run;

#[test]
fn every_server_is_asked_and_understood_in_its_own_way() {
    run(180, async {
        let endpoint = endpoint().await;
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("key");
        std::fs::write(&key, "hush").unwrap();
        let mut agents = String::new();
        for (name, dialect) in Dialect::ALL {
            let (query, more) = match dialect {
                Dialect::Azure => ("?api-version=2024-10-21", "api_key_header = \"api-key\""),
                _ => ("", ""),
            };
            agents += &format!(
                "\n[[agent]]\nname = \"{name}\"\nkind = \"openai\"\nmodel = \"{name}\"\n\
                 base_url = \"{}{query}\"\napi_key_file = {key:?}\n\
                 system_prompt = \"Be brief.\"\nreply_tokens_max = 300\n{more}\n",
                endpoint.base_url()
            );
        }
        let cluster = single_node(&agents).await;
        let api = cluster.api(1);
        let channel = api.new_channel().await.unwrap();
        for name in ["ann", "bea"] {
            api.post(&channel, name, "hello").await.unwrap();
        }
        let mut asked = Vec::new();
        for (name, _) in Dialect::ALL {
            let ask = |text: &str| format!("/{name} {text}");
            let why = api.post(&channel, "ann", &ask("why?")).await.unwrap();
            let missing = api.post(&channel, "bea", &ask("missing")).await.unwrap();
            asked.push((name, why, missing));
        }
        let all = with_replies(&api, &channel, 2 * asked.len()).await;
        for (name, why, missing) in asked {
            assert_eq!(reply_to(&all, &why).message, Dialect::reply(), "{name}");
            // People read that it failed, and those who look after the agent why.
            let reply = &reply_to(&all, &missing).message;
            let expected = "No answer after 1 attempt: the response had status 404.";
            assert_eq!(reply, expected, "{name}");
            let path = format!("{}/jobs/{}", channel.path(), missing.id);
            let job: Value = api.get(&path).await.unwrap().json().unwrap();
            let reason = job["last_error"].as_str().unwrap();
            assert!(
                reason.ends_with("no such model, try pulling it first"),
                "{name}: {reason}"
            );
        }
    });
}
