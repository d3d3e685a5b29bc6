//! Runs the Rust examples of `docs/clients.md` and the recipes of the client's rustdoc.
//! They stand here verbatim, so that they are compiled with the other tests.

use super::{Store, builder, in_both_modes, run, urls};

mod page {
    use std::time::Duration;

    use quorate_client::{Cause, Client, Op, Txn};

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
        let config = store.mirror("app/").await?;
        store.put("app/users", 3).await?;
        config.sync().await?; // or it may not have that write yet

        // For each request. A value of the wrong type fails only its own reader.
        let users = config.get("app/users")?.map_or(Ok(10), |entry| entry.value.parse::<u32>())?;
        let is_current = config.age() < Duration::from_secs(30);
        assert_eq!((users, is_current), (3, true));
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

    async fn register(store: &Client, key: &str, address: &str) -> Result<()> {
        loop {
            let error = match store.lease(Duration::from_secs(10)).await {
                Ok(lease) => match store.put(key, address).lease(&lease).await {
                    Ok(_) => lease.lost().await,
                    Err(error) => error,
                },
                Err(error) => error,
            };
            if !error.is_transient() && !error.is(Cause::LeaseNotFound) {
                return Err(error.into());
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }

    async fn discovery(store: &Client) -> Result<()> {
        let servers = store.mirror("services/web/").await?;
        let find = async {
            let mut seen = 0;
            while servers.list().is_empty() {
                seen = servers.changed(seen).await?;
            }
            assert_eq!(servers.list()[0].value.parse(), Ok("10.0.0.7:8080"));
            Ok(())
        };
        tokio::select! {
            found = find => found,
            failed = register(store, "services/web/a", "10.0.0.7:8080") => failed,
        }
    }

    pub(super) async fn all(store: &Client) -> Result<()> {
        basics(store).await?;
        configuration(store).await?;
        backup(store).await?;
        election(store).await?;
        discovery(store).await
    }

    /// Keeps out a server that stays unlisted after its lease was lost.
    pub(super) async fn register_again(store: &Client, revoke_all: impl Fn()) -> Result<()> {
        let mut changes = store.watch("again").await?;
        let lose_lease = async {
            changes.next().await?;
            revoke_all();
            assert!(changes.next().await?.value.is_none());
            assert!(changes.next().await?.value.is_some());
            Ok(())
        };
        tokio::select! {
            listed = lose_lease => listed,
            failed = register(store, "again", "10.0.0.7:8080") => failed,
        }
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

#[test]
fn a_server_of_the_recipe_registers_again() {
    let cluster = Store::quorum();
    let leader = &cluster.nodes[0];
    let revoke = || {
        let lease = leader.get("/read?key=again").unwrap().ok()["lease"].take();
        leader.post("/lease/revoke", &serde_json::json!({"lease": lease})).unwrap().ok();
    };
    run(page::register_again(&builder(urls(&cluster)).build().unwrap(), revoke)).unwrap();
}
