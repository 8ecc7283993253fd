# Replaces the configuration that istiod sends to a sidecar. pod.rs fills in the variables.
# `default` and `ROOTCA` are pilot-agent's SDS names for the certificate and the trust bundle.
node: {id: "sidecar~127.0.0.1~pod.shop~shop.svc.cluster.local", cluster: shop}
static_resources:
  listeners:
  # Requires mTLS, and responds with the client's SPIFFE ID and certificate fingerprint.
  - address: {socket_address: {address: 127.0.0.1, port_value: $INBOUND}}
    filter_chains:
    - transport_socket:
        name: tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
          require_client_certificate: true
          common_tls_context: &tls
            tls_params: {tls_maximum_protocol_version: TLSv1_3}
            tls_certificate_sds_secret_configs:
            - name: default
              sds_config: &sds
                initial_fetch_timeout: 0s
                api_config_source: {api_type: GRPC, grpc_services: [{envoy_grpc: {cluster_name: pilot-agent}}]}
            validation_context_sds_secret_config: {name: ROOTCA, sds_config: *sds}
      filters:
      - name: http
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: inbound
          http_filters:
          - {name: router, typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}}
          route_config:
            virtual_hosts: [{name: all, domains: ["*"], routes: [{match: {prefix: /}, direct_response: {status: 200}}]}]
            response_headers_to_add:
            - header: {key: client-id, value: "%DOWNSTREAM_PEER_URI_SAN%"}
            - header: {key: client-certificate, value: "%DOWNSTREAM_PEER_FINGERPRINT_256%"}
  # Forwards each connection to the peer over mTLS.
  - address: {socket_address: {address: 127.0.0.1, port_value: $OUTBOUND}}
    filter_chains:
    - filters:
      - name: tcp
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
          stat_prefix: outbound
          cluster: peer
  clusters:
  - name: pilot-agent
    http2_protocol_options: {}
    load_assignment:
      cluster_name: pilot-agent
      endpoints: [{lb_endpoints: [{endpoint: {address: {pipe: {path: ./var/run/secrets/workload-spiffe-uds/socket}}}}]}]
  - name: peer
    load_assignment:
      cluster_name: peer
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: $PEER}}}}]}]
    transport_socket:
      name: tls
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
        # A resumed session would skip the verification of both certificates.
        max_session_keys: 0
        common_tls_context: *tls
