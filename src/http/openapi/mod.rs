//! The parts of `/openapi.json` that belong to no single route, and its final form.
//! It is the same on every node, so unlike other responses it has no `node_id`.

pub(crate) mod errors;
pub(crate) mod parameters;

use std::collections::BTreeMap;

use axum::body::Bytes;
use utoipa::ToSchema;
use utoipa::openapi::schema::{AllOfBuilder, ObjectBuilder, OneOfBuilder, Schema};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{
    ComponentsBuilder, Content, InfoBuilder, OpenApi, OpenApiBuilder, Ref, RefOr, Response,
};

/// The beginning of the document.
pub(super) fn description() -> OpenApi {
    let info = InfoBuilder::new()
        .title("quorate")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some(env!("CARGO_PKG_DESCRIPTION")))
        .build();
    let token = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    let mut parts = Vec::new();
    errors::ErrorResponse::schemas(&mut parts);
    let components = ComponentsBuilder::new().schema_from::<errors::ErrorResponse>().schemas_from_iter(parts);
    let components =
        components.security_scheme("cluster_token", token.clone()).security_scheme("token", token).build();
    // Either of them: an open node asks clients for none.
    let security = [SecurityRequirement::default(), SecurityRequirement::new("token", Vec::<String>::new())];
    OpenApiBuilder::new().info(info).security(Some(security)).components(Some(components)).build()
}

/// Adds to each operation what is rejected before the operation is known, and to each error its body.
fn add_common_errors(openapi: &mut OpenApi) {
    let body = Content::new(Some(Ref::from_schema_name(errors::ErrorResponse::name())));
    let common = "The request's headers are rejected: 400, 417 or 501; or its path or method: 404, 405; or, if the node asks for one, its token: 401, 403; or its header quorate-cluster-id is not that of this node: 409, 503. Malformed or oversized HTTP gets 400, 414 or 431 without a body";
    for item in openapi.paths.paths.values_mut() {
        for operation in
            [&mut item.get, &mut item.post, &mut item.put, &mut item.delete].into_iter().flatten()
        {
            let responses = &mut operation.responses.responses;
            responses.insert("default".into(), Response::new(common).into());
            for (_, response) in
                responses.iter_mut().filter(|(status, _)| !status.starts_with(['1', '2', '3']))
            {
                if let RefOr::T(response) = response {
                    response.content.insert("application/json".into(), body.clone().into());
                }
            }
        }
    }
}

/// The document as clients get it.
pub(super) fn text(mut document: OpenApi) -> Bytes {
    add_common_errors(&mut document);

    // OpenAPI has no word for a parameter that may hold slashes: its description says so.
    for (path, item) in std::mem::take(&mut document.paths.paths) {
        document.paths.paths.insert(path.replace("{*", "{"), item);
    }
    document.components.iter_mut().flat_map(|all| all.schemas.values_mut()).for_each(merge_parts);
    spell_out_forms(&mut document);
    serde_json::to_vec(&document).unwrap_or_default().into()
}

/// Makes one object of a struct and the parts that it flattens inline, so that generated clients do not see how our types share fields.
fn merge_parts(schema: &mut RefOr<Schema>) {
    let RefOr::T(Schema::AllOf(all)) = schema else { return };
    let mut whole = ObjectBuilder::new().description(all.description.clone()).build();
    for mut part in all.items.clone() {
        merge_parts(&mut part);
        let RefOr::T(Schema::Object(part)) = part else { return };
        whole.properties.extend(part.properties);
        whole.required.extend(part.required);
    }
    *schema = whole.into();
}

/// Answers whose form depends on the mode have members in common with all forms: "one of these, and that". This makes them one of
/// several whole objects. It means the same, and generators of clients have types for it.
fn spell_out_forms(document: &mut OpenApi) {
    let Some(components) = &mut document.components else { return };
    let forms: BTreeMap<String, Vec<RefOr<Schema>>> = components
        .schemas
        .iter()
        .filter_map(|(name, schema)| match schema {
            RefOr::T(Schema::OneOf(forms)) => Some((name.clone(), forms.items.clone())),
            _ => None,
        })
        .collect();
    for schema in components.schemas.values_mut() {
        let RefOr::T(Schema::AllOf(all)) = schema else { continue };
        let [RefOr::Ref(reference), common] = &all.items[..] else { continue };
        let name = reference.ref_location.rsplit('/').next().unwrap_or_default();
        let Some(forms) = forms.get(name) else { continue };
        let whole = |form: &RefOr<Schema>| AllOfBuilder::new().item(form.clone()).item(common.clone());
        let wholes = forms.iter().fold(OneOfBuilder::new(), |wholes, form| wholes.item(whole(form)));
        *schema = wholes.description(all.description.clone()).into();
    }
}
