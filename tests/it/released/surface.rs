//! Every route, field, flag, setting and metric of the last release is still there.
//!
//! The recording and today's output are both reduced to sets of facts, such as `200 application/json.version: integer`. None may be gone.

use std::collections::{BTreeMap, BTreeSet};

use quorate::config::SETTINGS;
use serde_json::{Value, json};

use super::Release;
use super::difference::{Differences, differences};
use super::nodes::{MODES, Nodes, quorate};

type Facts = BTreeSet<String>;

fn gone(then: &Facts, now: &Facts) -> Differences {
    assert!(!then.is_empty(), "the recording was not understood");
    then.difference(now).map(|fact| format!("gone: ['{fact}']")).collect()
}

fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// The elements of an array, or a single value.
fn each(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(values) => values,
        single => std::slice::from_ref(single),
    }
}

fn add_schema(facts: &mut Facts, document: &Value, path: &str, schema: &Value) {
    facts.insert(path.into());
    if let Some(reference) = schema["$ref"].as_str() {
        add_schema(facts, document, path, document.pointer(&reference[1..]).unwrap());
    }
    facts.extend(each(&schema["type"]).iter().map(|kind| format!("{path}: {}", kind.as_str().unwrap())));
    facts.extend(each(&schema["enum"]).iter().map(|value| format!("{path} = {value}")));
    for (keyword, step) in
        [("oneOf", ""), ("anyOf", ""), ("allOf", ""), ("items", "[]"), ("additionalProperties", ".*")]
    {
        for part in each(&schema[keyword]).iter().filter(|part| part.is_object()) {
            add_schema(facts, document, &format!("{path}{step}"), part);
        }
    }
    for (name, field) in fields(&schema["properties"]) {
        add_schema(facts, document, &format!("{path}.{name}"), field);
    }
}

fn operation_facts(document: &Value, route: &str, method: &str) -> Facts {
    let operation = &document["paths"][route][method];
    let mut facts = Facts::from_iter(operation["operationId"].as_str().map(|id| format!("operationId {id}")));
    for parameter in each(&operation["parameters"]) {
        let path = format!("{} {}", parameter["in"].as_str().unwrap(), parameter["name"].as_str().unwrap());
        facts.extend((parameter["required"] != true).then(|| format!("{path} is optional")));
        add_schema(&mut facts, document, &path, &parameter["schema"]);
    }
    let responses = fields(&operation["responses"]);
    for (status, message) in responses.chain([(&"request".to_owned(), &operation["requestBody"])]) {
        facts.insert(status.clone());
        facts.extend(fields(&message["headers"]).map(|(name, _)| format!("{status} header {name}")));
        for (media_type, content) in fields(&message["content"]) {
            add_schema(&mut facts, document, &format!("{status} {media_type}"), &content["schema"]);
        }
    }
    facts
}

#[test]
fn routes_keep_their_parameters_statuses_and_fields() {
    let now = Nodes::start("quorum", None).get(0, "/openapi.json").json();
    let release = Release::last();
    let then: Value = release.json("openapi.json");
    let mut found = Vec::new();
    for (route, methods) in fields(&then["paths"]) {
        for (method, _) in fields(methods) {
            let gone = gone(&operation_facts(&then, route, method), &operation_facts(&now, route, method));
            found.push((format!("{} {route}", method.to_uppercase()), gone));
        }
    }
    // Generated clients name their types after the schemas.
    let schemas =
        |document: &Value| fields(&document["components"]["schemas"]).map(|(name, _)| name.clone()).collect();
    found.push(("schemas".into(), gone(&schemas(&then), &schemas(&now))));
    release.assert_excused("openapi", found);
}

/// The flags of a `--help`, whether they take a value, and the variables that stand for them.
fn help_facts(help: &str) -> Facts {
    let mut facts = Facts::new();
    for line in help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --")) {
        let definition = line.trim_start().split("  ").next().unwrap();
        let value = if definition.contains('<') { " VALUE" } else { "" };
        let flags = definition.split([' ', ',']).filter(|word| word.starts_with('-'));
        facts.extend(flags.map(|flag| format!("{flag}{value}")));
    }
    let variables = help.split("[env:").skip(1).filter_map(|rest| rest.trim_start().split(['=', ']']).next());
    facts.extend(variables.map(|name| format!("env {name}")));
    facts
}

#[test]
fn commands_keep_their_flags() {
    let release = Release::last();
    let recorded = format!("\n{}", release.text("help.txt"));
    let found = recorded.split("\n$ quorate ").skip(1).map(|section| {
        let (args, then) = section.split_once('\n').unwrap();
        let now = String::from_utf8(quorate().args(args.split(' ')).output().unwrap().stdout).unwrap();
        (format!("quorate {args}"), gone(&help_facts(then), &help_facts(&now)))
    });
    release.assert_excused("help", found);
}

#[test]
fn settings_keep_their_defaults() {
    let now: Value = SETTINGS
        .iter()
        .map(|setting| (setting.name, Some(setting.default).filter(|text| !text.is_empty())))
        .collect();
    let release = Release::last();
    let found = differences(&release.json("settings.json"), &now, &|_| false);
    release.assert_excused("settings", [("defaults".into(), found)]);
}

#[test]
fn metrics_keep_their_types() {
    let now = MODES.map(|mode| {
        let mut nodes = Nodes::start(mode, None);
        assert_eq!(nodes.post("/write?quorum=2", &json!({"key": "k", "value": 1})).status, 200);
        let accept = [("accept".into(), "application/openmetrics-text".into())].into();
        nodes.wait_until_measured();
        let mut text = nodes.send(0, "GET", "/metrics", &accept, None).text;
        // In quorum mode, only followers have the metrics of a disk.
        text += &nodes.send(1, "GET", "/metrics", &accept, None).text;
        nodes.provoke_refusal();
        text += &nodes.send(0, "GET", "/metrics", &accept, None).text;
        let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
        (mode, types.collect::<Value>())
    });
    let release = Release::last();
    let then: BTreeMap<String, Value> = release.json("metrics.json");
    let found = now.iter().map(|(mode, now)| (mode.to_string(), differences(&then[*mode], now, &|_| false)));
    release.assert_excused("metrics", found);
}
