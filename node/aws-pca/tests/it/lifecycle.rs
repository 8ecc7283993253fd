//! `DeleteOnExit`.

use carrack_aws_pca::KeyAlgorithm;

use crate::{alone::alone, certificates::in_days, service::Service};

#[test]
fn a_deleted_ca_can_be_restored_for_the_shortest_time_and_deleting_again_is_no_error() {
    alone(
        "lifecycle::a_deleted_ca_can_be_restored_for_the_shortest_time_and_deleting_again_is_no_error",
        &[],
        async || {
            let service = Service::start();
            let client = service.client().await;
            let make = async || client.create_root("r", KeyAlgorithm::EcP256, "a.example", in_days(9)).await.unwrap();
            let arn = make().await;
            client.delete(&arn).await.unwrap();
            client.delete(&arn).await.unwrap();
            assert_eq!(service.account().cas[&arn].status, "DELETED");
            assert_eq!(service.account().cas[&arn].restorable_days, Some(7));
            service.forget_tokens();
            assert_ne!(make().await, arn, "a deleted root is not taken up again");
        },
    );
}
