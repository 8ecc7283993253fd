// Uses Java's HttpClient with its defaults, which offer an upgrade to h2c. Prints one line per exchange with server.js.

import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.net.http.WebSocket;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.TimeUnit;

public class Client {
    public static void main(String[] arguments) throws Exception {
        HttpClient client = HttpClient.newHttpClient();
        URI origin = URI.create("http://" + arguments[0]);

        for (String path : new String[] {"/public/a", "/admin"}) {
            HttpRequest request = HttpRequest.newBuilder(origin.resolve(path)).build();
            System.out.println(client.send(request, BodyHandlers.discarding()).statusCode());
        }

        HttpRequest upload = HttpRequest.newBuilder(origin.resolve("/public/upload"))
                .expectContinue(true)
                .POST(HttpRequest.BodyPublishers.ofByteArray(new byte[3_000_000]))
                .build();
        System.out.println(client.send(upload, BodyHandlers.ofString()).body());

        HttpRequest events = HttpRequest.newBuilder(origin.resolve("/public/events")).build();
        System.out.println(client.send(events, BodyHandlers.ofLines()).body().findFirst().orElseThrow());

        System.out.println(echo(client, URI.create("ws://" + arguments[0] + "/public/chat")));
    }

    private static String echo(HttpClient client, URI address) throws Exception {
        CompletableFuture<String> reply = new CompletableFuture<>();
        WebSocket.Listener listener = new WebSocket.Listener() {
            @Override
            public CompletionStage<?> onText(WebSocket socket, CharSequence text, boolean isLast) {
                reply.complete(text.toString());
                return null;
            }
        };

        client.newWebSocketBuilder().buildAsync(address, listener).join().sendText("hello", true);
        return reply.get(60, TimeUnit.SECONDS);
    }
}
