//! `DeleteOnExit`.

use carrack_aws_pca::KeyAlgorithm;

use crate::{alone::alone, certificates::in_days, service::Service};

#[test]
fn deletion_is_idempotent_and_uses_the_shortest_restore_period() {
    alone("lifecycle::deletion_is_idempotent_and_uses_the_shortest_restore_period", &[], async || {
        let service = Service::start();
        let client = service.client().await;
        let create_root =
            async || client.create_root("r", KeyAlgorithm::EcP256, "a.example", in_days(9)).await.unwrap();
        let arn = create_root().await;

        client.delete(&arn).await.unwrap();
        client.delete(&arn).await.unwrap();
        assert_eq!(service.account().cas[&arn].status, "DELETED");
        assert_eq!(service.account().cas[&arn].restorable_days, Some(7));

        service.forget_tokens();
        assert_ne!(create_root().await, arn, "a deleted root must not be reused");
    });
}
