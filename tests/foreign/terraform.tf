# Every supported resource and data source that the guide's example lacks. A new revision changes each resource.
variable "revision" { type = number }
locals { text = "revision-${var.revision}" }

resource "consul_acl_policy" "explicit" {
  name        = "explicit"
  description = local.text
  namespace   = "default"
  partition   = "default"
  rules       = "operator = \"read\""
}

resource "consul_acl_role" "templated" {
  name      = "templated"
  namespace = "default"
  policies  = [consul_acl_policy.explicit.name, data.consul_acl_policy.read_only.id]
  service_identities { service_name = "plain" }
  templated_policies {
    template_name = "builtin/service"
    template_variables { name = local.text }
  }
}

resource "consul_acl_token" "templated" {
  namespace = "default"
  local     = true
  roles     = [consul_acl_role.templated.name]
  templated_policies {
    template_name = "builtin/service"
    template_variables { name = local.text }
  }
  templated_policies {
    template_name = "builtin/node"
    datacenters   = ["dc1"]
    template_variables { name = "n1" }
  }
}

resource "consul_namespace" "shop" {
  name        = "shop"
  description = local.text
}

resource "consul_acl_token" "shop" {
  namespace = consul_namespace.shop.name
  templated_policies {
    template_name = "builtin/service"
    template_variables { name = local.text }
  }
}

resource "consul_acl_auth_method" "ci" {
  name           = "ci"
  type           = "jwt"
  description    = local.text
  namespace      = "default"
  token_locality = "local"
  max_token_ttl  = "5m"
  config_json    = jsonencode({ JWTValidationPubKeys = [file("key.pem")], BoundAudiences = ["ci"], ClaimMappings = { sub = "name" } })
}

resource "consul_acl_binding_rule" "ci" {
  auth_method = consul_acl_auth_method.ci.name
  namespace   = "default"
  bind_type   = "templated-policy"
  bind_name   = "builtin/service"
  bind_vars { name = "${local.text}-$${value.name}" }
}

resource "consul_intention" "legacy" {
  source_name      = "web"
  destination_name = "legacy"
  action           = "deny"
  description      = local.text
}

resource "consul_config_entry" "api" {
  kind        = "service-intentions"
  name        = "api"
  config_json = jsonencode({ Sources = [for name in ["web", local.text] : { Name = name, Action = "allow", Precedence = 9, Type = "consul" }] })
}

resource "consul_config_entry_service_intentions" "cache" {
  name = "cache"
  sources {
    name       = local.text
    action     = "allow"
    precedence = 9
    type       = "consul"
  }
}

resource "consul_certificate_authority" "ca" {
  connect_provider = "consul"
  config_json      = jsonencode({ LeafCertTTL = "${24 * var.revision}h", RotationPeriod = "2160h", CSRMaxPerSecond = 50 })
}

# The objects that attachments link and change.
resource "consul_acl_policy" "linked" {
  count = 2
  name  = "linked-${count.index}"
  rules = "acl = \"read\""
}

resource "consul_acl_role" "linked" {
  count = 2
  name  = "linked-${count.index}"
  lifecycle { ignore_changes = [policies] }
}

resource "consul_acl_token" "attached" {
  count = 2
  lifecycle { ignore_changes = [policies, roles] }
}

resource "consul_namespace" "attached" {
  count = 2
  name  = "attached-${count.index}"
  lifecycle { ignore_changes = [policy_defaults, role_defaults] }
}

resource "consul_acl_token_policy_attachment" "attached" {
  token_id = consul_acl_token.attached[0].id
  policy   = consul_acl_policy.linked[var.revision - 1].name
}

resource "consul_acl_token_role_attachment" "attached" {
  token_id = consul_acl_token.attached[1].id
  role     = consul_acl_role.linked[var.revision - 1].name
}

resource "consul_acl_role_policy_attachment" "attached" {
  role_id = consul_acl_role.linked[0].id
  policy  = consul_acl_policy.linked[var.revision - 1].name
}

resource "consul_namespace_policy_attachment" "attached" {
  namespace = consul_namespace.attached[0].name
  policy    = consul_acl_policy.linked[var.revision - 1].name
}

resource "consul_namespace_role_attachment" "attached" {
  namespace = consul_namespace.attached[1].name
  role      = consul_acl_role.linked[var.revision - 1].name
}

data "consul_acl_policy" "read_only" { name = "builtin/global-read-only" }
data "consul_acl_role" "templated" { name = consul_acl_role.templated.name }
data "consul_acl_token" "templated" { accessor_id = consul_acl_token.templated.id }
data "consul_acl_auth_method" "ci" { name = consul_acl_auth_method.ci.name }
data "consul_datacenters" "all" {}
