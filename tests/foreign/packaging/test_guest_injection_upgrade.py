"""Upgrades the chart of the previous release under a real kubelet, while its injected pods send requests."""

import json
import os
from pathlib import Path

import test_guest_injection as guide
from guest import code_blocks
from sandbox import PACKAGING

RELEASED_BINARY = Path(os.environ["RELEASED_CARRACK"])
RELEASED_PACKAGING = Path(os.environ["RELEASED_SOURCES"], "packaging")
RELEASED_IMAGE = f"{guide.IMAGE.rpartition(':')[0]}:0.6.0"
UPGRADE = "helm upgrade carrack packaging/helm/carrack --namespace carrack --reuse-values --wait"


def sidecar_images(app):
    (pod,) = guide.pods(f"app={app}")
    return {container["image"] for container in pod["spec"]["initContainers"]}


def wait_for_the_webhook():
    guide.wait("the webhook", lambda: guide.refusal(guide.INJECT) is None)


def install_the_released_chart():
    guide.install_the_chart(RELEASED_PACKAGING)
    guide.follow(f"kubectl create namespace shop; {UPGRADE} --set 'injector.namespaces={{shop}}'")
    guide.follow("kubectl wait mutatingwebhookconfiguration --all --for 'jsonpath={.webhooks[0].clientConfig.caBundle}' --timeout 5m")


def upgrade_the_servers():
    Path("packaging").unlink()
    Path("packaging").symlink_to(PACKAGING)

    with guide.no_lost_requests():
        guide.follow(UPGRADE)
        wait_for_the_webhook()
        guide.wait("the new feature level", lambda: guide.carrack("upgrade finish"))

    assert sidecar_images("web") == sidecar_images("api") == {RELEASED_IMAGE}
    guide.check_the_health()


def replace_the_serving_pod():
    """The client still has the previous release's sidecars."""
    guide.update_the_deployment()
    assert sidecar_images("web") == {guide.IMAGE}


def replace_the_client_and_refuse_api_tokens():
    (restart, bind) = code_blocks(guide.GUIDE, "Upgrade the sidecars")
    guide.follow(restart)
    guide.wait("the old pods to stop", lambda: len(guide.pods("app")) == 2)
    assert sidecar_images("api") == {guide.IMAGE}

    guide.follow(bind)
    assert guide.carrack("acl auth-method read kubernetes")["Config"]["BoundAudiences"] == ["carrack"]

    login = {"AuthMethod": "kubernetes", "BearerToken": guide.cluster.shell("kubectl create token web --namespace shop")}
    address = guide.read("carrack", "services", "carrack")["spec"]["clusterIP"]
    response = guide.cluster.shell(f"curl --silent --insecure --noproxy '*' --data @- https://{address}:8501/v1/acl/login", input=json.dumps(login))
    assert "refuses this token" in response, response


STEPS = [
    install_the_released_chart,
    guide.connect_two_services,
    upgrade_the_servers,
    replace_the_serving_pod,
    replace_the_client_and_refuse_api_tokens,
    guide.follow_an_exec_probe,
    guide.check_the_health,
]

if __name__ == "__main__":
    guide.run_steps(STEPS, {RELEASED_IMAGE: RELEASED_BINARY})
