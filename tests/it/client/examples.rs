//! Runs the Rust examples of `docs/clients.md` and the recipes of the client's rustdoc.
//! They stand here verbatim, so that they are compiled with the other tests.

use super::{Store, builder, in_both_modes, run, urls};

mod page {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use quorate_client::{Cause, Client, EventKind, Op, Txn};

    type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

    async fn basics(store: &Client) -> Result<()> {
        let version = store.put("limit", 3).await?; // anything that is Serialize
        store.put("limit", 5).if_version(version).await?;
        let late = store.put("limit", 4).if_version(version).await;
        assert!(late.is_err_and(|error| error.is(Cause::Conflict)));

        store.update("limit", |limit: Option<u32>| limit.unwrap_or(0) + 1).await?;
        let entry = store.get("limit").await?.ok_or("no such key")?;
        assert_eq!(entry.value.parse::<u32>()?, 6);
        Ok(())
    }

    async fn configuration(store: &Client) -> Result<()> {
        store.put("app/color", "red").await?;
        let mut watch = store.watch_prefix("app/").initial().await?;
        store.put("app/users", 3).await?;
        store.delete("app/color").await?;

        let mut config = BTreeMap::new();
        // A program would loop for ever.
        while !config.keys().eq(["app/users"]) {
            for event in watch.poll().await? {
                match event.value {
                    Some(value) => config.insert(event.key, value),
                    None => config.remove(&event.key),
                };
            }
        }
        Ok(())
    }

    async fn backup(store: &Client) -> Result<()> {
        let lock = store.lock("backup").ttl(Duration::from_secs(60)).await?;
        let record = Txn::new().when([lock.held()]).then([Op::put("backup/last", lock.token())]);
        let work = async { store.txn(record).await };
        tokio::select! {
            done = work => println!("recorded: {}", done?.succeeded),
            lost = lock.lost() => return Err(lost.into()),
        };
        Ok(lock.release().await?)
    }

    async fn election(store: &Client) -> Result<()> {
        let mut leaders = store.observe("web/leader").await?;
        for address in ["10.0.0.7:8080", "10.0.0.8:8080"] {
            let leadership = store.elect("web/leader", address).await?;
            // A server would serve here until leadership.lost() returns.
            assert_eq!(leaders.next().await?.value, address);
            drop(leadership);
        }
        Ok(())
    }

    async fn discovery(store: &Client) -> Result<()> {
        let mut servers = store.watch_prefix("services/web/").initial().await?;

        let lease = store.lease(Duration::from_secs(10)).await?;
        store.put("services/web/a", "10.0.0.7:8080").lease(&lease).await?;
        // A server would serve here, and register again when lease.lost() returns.
        assert_eq!(servers.next().await?.kind, EventKind::Put);

        lease.revoke().await?;
        assert_eq!(servers.next().await?.kind, EventKind::Delete);
        Ok(())
    }

    pub(super) async fn all(store: &Client) -> Result<()> {
        basics(store).await?;
        configuration(store).await?;
        backup(store).await?;
        election(store).await?;
        discovery(store).await
    }
}

in_both_modes!(the_examples_of_the_page_run);

fn the_examples_of_the_page_run(cluster: Store) {
    let source = Vec::from_iter(include_str!("examples.rs").lines().map(str::trim)).join("\n");
    let pages =
        [include_str!("../../../docs/clients.md"), include_str!("../../../clients/rust/src/recipes.md")];
    let blocks = Vec::from_iter(pages.iter().flat_map(|page| page.split("```rust\n").skip(1)));
    assert_eq!(blocks.len(), 5);
    for block in blocks {
        let shown = block.lines().take_while(|line| *line != "```").filter(|line| !line.starts_with("# "));
        let code = Vec::from_iter(shown.map(str::trim)).join("\n");
        assert!(source.contains(&code), "this file lacks\n{code}");
    }
    run(page::all(&builder(urls(&cluster)).build().unwrap())).unwrap();
}
