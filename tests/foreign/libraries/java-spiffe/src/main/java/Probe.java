import static java.nio.charset.StandardCharsets.UTF_8;

import io.spiffe.provider.SpiffeSslContextFactory;
import io.spiffe.provider.SpiffeSslContextFactory.SslContextOptions;
import io.spiffe.spiffeid.SpiffeId;
import io.spiffe.spiffeid.TrustDomain;
import io.spiffe.svid.jwtsvid.JwtSvid;
import io.spiffe.workloadapi.DefaultJwtSource;
import io.spiffe.workloadapi.DefaultWorkloadApiClient;
import io.spiffe.workloadapi.DefaultX509Source;
import io.spiffe.workloadapi.JwtSource;
import io.spiffe.workloadapi.WorkloadApiClient;
import io.spiffe.workloadapi.X509Source;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.security.GeneralSecurityException;
import java.security.cert.X509Certificate;
import java.util.Scanner;
import java.util.Set;
import javax.net.ssl.SSLServerSocket;
import javax.net.ssl.SSLSocket;

/** A java-spiffe workload that a test controls. spiffe.rs describes its arguments and commands. */
record Probe(WorkloadApiClient client, X509Source x509, JwtSource jwt) {
    private static final int TIMEOUT_MILLIS = 60_000;

    public static void main(String[] arguments) throws Exception {
        var client = DefaultWorkloadApiClient.newClient();
        var probe = new Probe(client, DefaultX509Source.newSource(), DefaultJwtSource.newSource());

        var listener = probe.listen(parseAddress(arguments[0]));
        new Thread(() -> serve(listener)).start();

        var lines = new Scanner(System.in, UTF_8);
        while (lines.hasNextLine()) {
            try {
                System.out.println("ok " + probe.run(lines.nextLine().split(" ")));
            } catch (Exception error) {
                System.out.println(("error " + error + ": " + error.getCause()).replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    private static InetSocketAddress parseAddress(String address) {
        var parts = address.split(":");
        return new InetSocketAddress(parts[0], Integer.parseInt(parts[1]));
    }

    private SSLServerSocket listen(InetSocketAddress address) throws IOException, GeneralSecurityException {
        var options = SslContextOptions.builder().x509Source(x509).acceptAnySpiffeId().build();
        var factory = SpiffeSslContextFactory.getSslContext(options).getServerSocketFactory();

        var listener = (SSLServerSocket) factory.createServerSocket();
        listener.setNeedClientAuth(true);
        listener.bind(address);
        return listener;
    }

    /** Sends each client its own SPIFFE ID. */
    private static void serve(SSLServerSocket listener) {
        while (true) {
            try (var socket = (SSLSocket) listener.accept()) {
                socket.startHandshake();
                var leaf = (X509Certificate) socket.getSession().getPeerCertificates()[0];
                var names = leaf.getSubjectAlternativeNames().stream().map(name -> name.get(1).toString());
                var id = names.filter(name -> name.startsWith("spiffe://")).findFirst().orElseThrow();
                socket.getOutputStream().write(id.getBytes(UTF_8));
            } catch (IOException | GeneralSecurityException error) {
                System.err.println(error);
            }
        }
    }

    private Object run(String[] words) throws Exception {
        return switch (words[0]) {
            case "issuer" -> x509.getX509Svid().getChain().get(1).getSerialNumber();
            case "roots" -> x509.getBundleForTrustDomain(TrustDomain.parse(words[1])).getX509Authorities().size();
            case "dial" -> dial(parseAddress(words[1]), SpiffeId.parse(words[2]));
            case "jwt" -> jwt.fetchJwtSvid(words[1]).getToken();
            case "validate" -> JwtSvid.parseAndValidate(words[2], jwt, Set.of(words[1])).getSpiffeId();
            case "validate-at-agent" -> client.validateJwtSvid(words[2], words[1]).getSpiffeId();
            default -> throw new IllegalArgumentException("unknown command " + words[0]);
        };
    }

    /** Uses a new context, because a resumed session would skip the verification of certificates. */
    private String dial(InetSocketAddress address, SpiffeId server) throws IOException, GeneralSecurityException {
        var options = SslContextOptions.builder().x509Source(x509).acceptedSpiffeIdsSupplier(() -> Set.of(server));
        try (var socket = SpiffeSslContextFactory.getSslContext(options.build()).getSocketFactory().createSocket()) {
            socket.setSoTimeout(TIMEOUT_MILLIS);
            socket.connect(address);
            return new String(socket.getInputStream().readAllBytes(), UTF_8);
        }
    }
}
