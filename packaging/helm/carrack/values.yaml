# docs/guides/kubernetes.md in the carrack repository explains these values.

# With false, the chart renders nothing. A parent chart can use this value as the condition of its dependency.
enabled: true

image:
  # No image is published. Build one from packaging/Containerfile, and push it to your registry.
  repository: carrack
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

clusterDomain: cluster.local
# The family of the pods' addresses: IPv4 or IPv6. In a dual-stack cluster, use the cluster's primary family.
ipFamily: IPv4

# These replace the chart's security contexts, which meet the `restricted` Pod Security level with the user 65532.
# On OpenShift, set podSecurityContext to {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}.
podSecurityContext: {}
containerSecurityContext: {}

# The datacenter's name and trust domain cannot change after the installation.
datacenter: dc1
# Default: a random name. A secondary uses the primary's trust domain.
trustDomain: ""

# You must either list recipients or set `disabled`.
recovery:
  # Public keys from `age-keygen`. Their private keys open a backup after all servers are lost.
  recipients: []
  disabled: false

# A Secret with the key `join-secret` and, in a primary, `management-token`. Default: a Job generates one inside the
# cluster, unless it exists.
existingSecret: ""

# Encrypts the servers' private keys on their volumes. See docs/operations/key-encryption.md.
keyEncryption:
  # A Secret that is mounted at /etc/carrack/key-encryption, with a wrapping key or the credentials for its backend.
  secret: ""
  # The location of the wrapping key, or "off". Default: the entry `wrapping-key` of that Secret, if one is set.
  wrappingKey: ""
  # The location of the key from which the servers switch.
  previousWrappingKey: ""

federation:
  # Makes this datacenter a secondary. The Secret has a token from `carrack federation token` under the key `token`.
  tokenSecret: ""
  # The address at which other datacenters reach each server's port 8302. It can use $(POD_NAME) and $(POD_IP).
  # Default: the pod's DNS name, which works only within this cluster.
  advertiseWan: ""

server:
  replicas: 3
  storage:
    size: 10Gi
    className: ""
  # `required` places each server on its own node, and `preferred` allows fewer nodes than servers.
  antiAffinity: required
  # A constraint without a labelSelector selects the servers.
  topologySpreadConstraints: []
  # Helm refuses an upgrade that would break the quorum. This ValidatingAdmissionPolicy makes the API server refuse it
  # too, for Argo CD and `kubectl apply`.
  admissionPolicy: false
  # Additional names for the HTTPS certificate, such as that of a load balancer.
  httpsNames: []
  # Further settings as flags, such as --leaf-cert-ttl=24h.
  extraArgs: []
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  podAnnotations: {}
  podLabels: {}
  serviceAccountAnnotations: {}
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []

# Optional listeners. Each is also added to both Services and to the network policy.
listeners:
  # For Istio's and Linkerd's proxies. See docs/guides/linkerd-istio.md.
  istio: {enabled: false, port: 15012}
  linkerd: {enabled: false, port: 8080}
  # For other trust domains, which fetch the trust bundle.
  bundle: {enabled: false, port: 8443}

# The Service for clients, with the ports 8501 (HTTPS) and 8503 (gRPC), and those of the listeners.
service:
  type: ClusterIP
  annotations: {}

# The servers create the auth method `kubernetes` once, when the datacenter forms. Change it later with `carrack acl`.
auth:
  # Lets every pod log in as the service ACCOUNT.NAMESPACE.
  defaultBindingRule: true
  # Existing namespaces that also get the ConfigMap carrack-server-ca, with which their pods verify the servers.
  publishServerCATo: []
  # The signer for podCertificate volumes, such as carrack.example/mesh. See docs/guides/pod-certificates.md.
  signerName: ""

networkPolicy:
  enabled: true
  # NetworkPolicy peers for each group of ports. An empty list allows any source. Only servers can reach the Raft port.
  # Ports 8501 and 8503, and Istio's and Linkerd's. A joining secondary datacenter needs port 8503 too.
  clients: []
  # Port 8302.
  datacenters: []
  # The bundle listener's port.
  trustDomains: []
  # Port 9102.
  monitoring: []

monitoring:
  # A PodMonitor for all pods, and a PrometheusRule with the alerts. Both need the Prometheus Operator.
  podMonitor: false
  alerts: false
  # The labels by which your Prometheus selects those two objects, such as {release: prometheus}.
  labels: {}
  # The URL of your copy of carrack's manual, for the links in the alerts.
  docsUrl: docs
  # A ConfigMap with the dashboard, labelled for Grafana's sidecar.
  dashboard: false

backup:
  enabled: false
  interval: 1h
  retain: 168
  # A volume source, such as {persistentVolumeClaim: {claimName: backups}}. All servers mount it, so a claim needs
  # ReadWriteMany. Each server uses its own subdirectory.
  # Default: one more claim for each server, which Kubernetes lets you add only at the installation.
  volume: {}
  storage:
    size: 10Gi
    className: ""

# Recovers the datacenter from a backup after all disks are lost. While it is enabled, only one server runs.
restore:
  enabled: false
  # The path within the volume of a backup, or of a directory to use its newest backup. Default: the first server's
  # directory.
  file: ""
  # A volume source with the backup. Default: the backup volume of the first server.
  volume: {}
  # A Secret with the private recovery key under the key `recovery.key`.
  recoveryKeySecret: ""

agent:
  enabled: false
  # The directory on each node for agent.sock. It belongs to root, so the agent runs as root without any capability.
  # With "", the agent has no socket and runs as a non-root user.
  socketDirectory: /run/carrack
  # Gives each pod that connects to the socket the identity of its service account. The agent then runs with hostPID, and
  # the servers can read all pods. See docs/guides/socket-identities.md, also for enabling it after the installation.
  identifyPods: false
  # Replaces the security context of the agent's pod.
  podSecurityContext: {}
  extraArgs: []
  podAnnotations: {}
  podLabels: {}
  serviceAccountAnnotations: {}
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []

# Adds an agent and a proxy to annotated pods. See docs/guides/injection.md. Most changes restart the servers.
injector:
  # Existing namespaces whose pods may have sidecars, except for this release's namespace and kube-system.
  namespaces: []
  # Also enrolls each namespace with the label carrack.internal/mesh. The servers can then read all Namespaces, Pods
  # and Services.
  enrollByLabel: false
  # The cluster's networks, for each IP family, such as [10.244.0.0/16] and [10.96.0.0/12]. With them, the label's values
  # permissive and strict give unmodified pods mTLS. See docs/guides/transparent.md.
  podNetworks: []
  serviceNetworks: []
  # With false, containers that later webhooks add get neither the agent's socket nor the upstreams' variables.
  reinvoke: true
  # With false, there is no admission webhook, and you add the sidecars with `carrack inject`.
  webhook: true
  # The repository of the sidecars' image, from the Containerfile's target `sidecar`. Default: image.repository.
  imageRepository: ""
  # The tag of that image, with an optional digest. Default: image.tag.
  imageTag: ""
  # The cpu and memory of each sidecar. Default: {requests: {cpu: 10m, memory: 32Mi}}.
  resources: {}
  # How a name in an annotation becomes a service name. Default: "{name}.{namespace}", as in auth.defaultBindingRule.
  serviceName: ""
  # The audience of the sidecars' tokens. With "", they are also valid for the Kubernetes API.
  tokenAudience: carrack
  # Only for servers with --https-cert-file: that certificate's CA as PEM, for the API server and the sidecars.
  caBundle: ""
  # The networks from which the API server calls the webhook. Required if networkPolicy.clients is set.
  apiServerCIDRs: []

# Routes mTLS connections to and from other datacenters. See docs/guides/gateways.md.
gateway:
  enabled: false
  replicas: 2
  # Server names and their addresses, such as {"*.dc2.internal.example.org": ["gateway.dc2.example.org:8443"]}.
  routes: {}
  # Gives each gateway an agent with agent.resources, and registers it as mesh-gateway. A route can then be
  # {catalog: [10.1.0.0/16]}. If you set this after the installation, first create the binding rule from the guide.
  register: false
  service:
    # Other clusters need LoadBalancer or NodePort.
    type: ClusterIP
    port: 8443
    annotations: {}
  podAnnotations: {}
  podLabels: {}
  resources:
    requests: {cpu: 50m, memory: 32Mi}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
