//! `quorate delete --prefix` and `--all`.

use std::cell::RefCell;

use serde_json::json;

use super::deleted::{Deleted, Done, track};
use super::{DeleteArgs, delete_parts, delete_preview, written};
use crate::cli::CliError;
use crate::cli::process::interrupt;
use crate::cli::remote::{Effect, NodeRequest, Target, parse};
use crate::cli::undo::Undo;
use crate::wire::Response;

pub(super) async fn delete(args: DeleteArgs) -> Result<(), CliError> {
    let body = match args.prefix.as_deref() {
        Some("") => return Err(CliError::Usage("--prefix is empty: to delete every key, use --all".into())),
        Some(prefix) => json!({"prefix": prefix}),
        None => json!({"all": args.all}),
    };
    let prefix = args.prefix.as_deref().unwrap_or_default();
    if args.dry_run {
        return delete_preview::preview(prefix, &args.target).await;
    }

    let deleted = RefCell::new(Deleted::new(Undo::new(&args.target)));
    if args.in_parts {
        return delete_parts::delete(prefix, &body, &args.options.acks, &args.target, &deleted).await;
    }

    let request =
        NodeRequest::post("/delete_prefix", args.options.query(), &body)?.named(args.options.retry_key);
    let work = track(&deleted, async {
        let (_, response) = args.target.send(&request).await?;
        if let Ok(Done { deleted: count, version }) = parse(&response, Effect::Change) {
            deleted.borrow_mut().count = count;
            deleted.borrow_mut().undo.add(version, count);
        }
        Ok(response)
    });
    interrupt::run(&deleted, work, |response| print_response(response, &args.target, &deleted.borrow())).await
}

fn print_response(mut response: Response, target: &Target, deleted: &Deleted) -> Result<(), CliError> {
    if parse::<Done>(&response, Effect::Change).is_ok()
        && let Some(fields) = response.body.trim_ascii_end().strip_suffix(b"}")
    {
        let versions = format!(r#","versions":{}}}"#, deleted.undo.json());
        response.body = [fields, versions.as_bytes()].concat().into();
    }

    let printed =
        target.finish(&response, Effect::Change, |response| {
            match serde_json::from_slice::<Done>(&response.body)?.deleted {
                0 => Ok("deleted 0 keys\n".into()),
                1 => written(response, "deleted 1 key"),
                count => written(response, &format!("deleted {count} keys, the last")),
            }
        });
    printed.map_err(|error| match error {
        CliError::Usage(message) if !message.is_empty() => {
            CliError::Usage(format!("{message}\nIf there are too many keys, add --in-parts"))
        }
        error => error,
    })
}
