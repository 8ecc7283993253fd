//! Check-and-set for tokens and roles.

use serde_json::json;

use super::datacenter::Datacenter;

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_of_two_updates_based_on_one_read_succeeds() {
    let datacenter = Datacenter::begin().await;

    for (kind, id_field, body) in [("token", "AccessorID", json!({})), ("role", "ID", json!({ "Name": "web" }))] {
        let created = datacenter.put(&format!("/v1/acl/{kind}")).managed().json(&body).ok().await;
        let path = format!("/v1/acl/{kind}/{}", created[id_field].as_str().unwrap());
        let mut object = datacenter.get(&path).managed().ok().await;
        let guarded_path = format!("{path}?expected-hash={}", object["Hash"].as_str().unwrap().replace('+', "%2B"));

        object["Description"] = "first".into();
        datacenter.put(&guarded_path).managed().json(&object).ok().await;

        object["Description"] = "second".into();
        datacenter.put(&guarded_path).managed().json(&object).expect(409).await;
        assert_eq!(datacenter.get(&path).managed().ok().await["Description"], "first");

        datacenter.put(&path).managed().json(&object).ok().await;
    }
}
