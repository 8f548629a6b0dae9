import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.FileInputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/**
 * Reads, watches and locks keys in Pontoon, using only Java 11 or later.
 *
 * <pre>
 * java Pontoon.java get KEY                 print the value of KEY
 * java Pontoon.java watch KEY               print the value of KEY, now and after each change
 * java Pontoon.java lock NAME COMMAND...    run COMMAND while holding the lock NAME
 * </pre>
 *
 * Copy the parts that you need. PONTOON_ENDPOINTS has the client ports of the members. If they use TLS, set
 * PONTOON_CA to the file with their CA certificate (pontoon ca), and PONTOON_TOKEN to an access token.
 */
public class Pontoon {
  static final String ENDPOINTS = System.getenv().getOrDefault("PONTOON_ENDPOINTS", "127.0.0.1:9121,127.0.0.1:12380,127.0.0.1:22380");
  static final String CA = System.getenv("PONTOON_CA"), TOKEN = System.getenv("PONTOON_TOKEN");
  static final int TTL = 10_000; // milliseconds until a lock is released if its holder dies
  static final String MISSING = "\"0\""; // the ETag of a key that does not exist

  final List<String> members = new ArrayList<>();
  final AtomicInteger current = new AtomicInteger(); // the member to use, modulo their number
  final HttpClient http;

  public Pontoon() throws IOException, GeneralSecurityException {
    for (String member : ENDPOINTS.split(",")) {
      members.add(member.contains("://") ? member : (CA == null ? "http://" : "https://") + member);
    }
    var builder = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1);
    if (CA != null) {
      var trusted = KeyStore.getInstance(KeyStore.getDefaultType());
      trusted.load(null, null);
      try (var file = new FileInputStream(CA)) {
        for (var certificate : CertificateFactory.getInstance("X.509").generateCertificates(file)) {
          trusted.setCertificateEntry("ca" + trusted.size(), certificate);
        }
      }
      var managers = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
      managers.init(trusted);
      var tls = SSLContext.getInstance("TLS");
      tls.init(null, managers.getTrustManagers(), null);
      builder.sslContext(tls);
    }
    http = builder.build();
  }

  /**
   * Sends a request to the current member. If that fails, the next request uses another one. The timeout is in
   * milliseconds; headers are names, each followed by its value.
   */
  HttpResponse<byte[]> send(String method, String path, String body, int timeout, String... headers)
      throws IOException, InterruptedException {
    int used = current.get();
    var member = members.get(used % members.size());
    var request = HttpRequest.newBuilder(URI.create(member + path))
        .method(method, body == null ? BodyPublishers.noBody() : BodyPublishers.ofString(body));
    if (TOKEN != null) {
      request.header("Authorization", "Bearer " + TOKEN);
    }
    for (int i = 0; i < headers.length; i += 2) {
      request.header(headers[i], headers[i + 1]);
    }
    var exchange = http.sendAsync(request.build(), BodyHandlers.ofByteArray());
    String failure;
    try {
      var response = exchange.get(timeout, TimeUnit.MILLISECONDS);
      if (response.statusCode() != 429 && response.statusCode() < 500) {
        return response;
      }
      failure = "HTTP " + response.statusCode();
    } catch (ExecutionException e) {
      failure = e.getCause().toString();
    } catch (TimeoutException e) {
      failure = "no response";
    } finally {
      exchange.cancel(true); // has no effect after a response
    }
    current.compareAndSet(used, used + 1);
    throw new IOException(method + " " + member + path + ": " + failure);
  }

  /**
   * Retries a request until a member responds. A write takes effect only once, because all attempts have the same
   * Idempotency-Key.
   */
  HttpResponse<byte[]> call(String method, String path, String body, String... headers)
      throws IOException, InterruptedException {
    if (!method.equals("GET")) {
      headers = Arrays.copyOf(headers, headers.length + 2);
      headers[headers.length - 2] = "Idempotency-Key";
      headers[headers.length - 1] = UUID.randomUUID().toString();
    }
    for (long start = now(); ; Thread.sleep(100)) {
      try {
        return send(method, path, body, 2000, headers);
      } catch (IOException e) {
        if (now() - start > TTL) {
          throw e;
        }
      }
    }
  }

  static IOException rejected(HttpResponse<byte[]> response) {
    return new IOException("HTTP " + response.statusCode() + ": " + new String(response.body(), UTF_8));
  }

  static String pathOf(String key) {
    return "/v1/kv/" + URLEncoder.encode(key, UTF_8).replace("+", "%20");
  }

  /** Returns a monotonic time in milliseconds. */
  static long now() {
    return System.nanoTime() / 1_000_000;
  }

  /** Returns the value of a key, or null if the key does not exist. */
  public byte[] get(String key) throws IOException, InterruptedException {
    var response = call("GET", pathOf(key), null);
    switch (response.statusCode()) {
      case 200: return response.body();
      case 404: return null;
      default: throw rejected(response);
    }
  }

  /** Passes the value of a key to a function, now and after each change. It is null when the key has been deleted. */
  public void watch(String key, Consumer<byte[]> use) throws IOException, InterruptedException {
    for (var etag = MISSING; ; ) {
      HttpResponse<byte[]> response;
      try { // the response arrives when the key changes, or after 4 seconds
        response = send("GET", pathOf(key), null, 6000, "Prefer", "wait=4", "If-None-Match", etag);
      } catch (IOException e) {
        Thread.sleep(100);
        continue;
      }
      switch (response.statusCode()) {
        case 200:
          etag = response.headers().firstValue("ETag").get();
          use.accept(response.body());
          break;
        case 304:
          break;
        case 404:
          if (!etag.equals(MISSING)) {
            etag = MISSING;
            use.accept(null);
          }
          break;
        default:
          throw rejected(response);
      }
    }
  }

  /** A lock that one process holds at a time. `pontoon lock` uses the same locks. */
  public class Lock implements AutoCloseable {
    /**
     * Increases with each holder. Writes to other systems should contain this fencing token, so that they can reject
     * previous holders. For writes to Pontoon, use a transaction with the condition
     * {"key": NAME, "create_revision": TOKEN}.
     */
    public final long fence;
    private final String lease;
    private volatile long deadline;
    private final Thread keeper = new Thread(this::keepAlive);

    /** Waits for the lock. */
    public Lock(String name) throws IOException, InterruptedException {
      String path = pathOf(name), holder = InetAddress.getLocalHost().getHostName();
      for (; ; ) {
        // The cluster starts to count the TTL later, but its clock may be slightly faster.
        deadline = now() + TTL * 9 / 10;
        var response = call("PUT", path + "?ttl=" + TTL + "ms", holder, "If-None-Match", "*");
        var etag = response.headers().firstValue("ETag").orElse(MISSING);
        if (response.statusCode() == 201) {
          fence = Long.parseLong(etag.replace("\"", ""));
          lease = "/v1/leases/" + response.headers().firstValue("Kv-Lease").get();
          break;
        } else if (response.statusCode() != 412) {
          throw rejected(response);
        }
        try { // wait for a change, for up to 5 seconds
          send("GET", path, null, 8000, "Prefer", "wait=5", "If-None-Match", etag);
        } catch (IOException e) {
          Thread.sleep(100);
        }
      }
      keeper.setDaemon(true);
      keeper.start();
    }

    /** Returns false before another process can get the lock. The work must then stop. */
    public boolean isHeld() {
      return now() < deadline;
    }

    /** Renews the lease until the lock is released or lost. */
    private void keepAlive() {
      try {
        for (int pause = TTL / 3; isHeld(); ) {
          Thread.sleep(pause);
          long sent = now();
          try {
            deadline = send("PUT", lease, null, 2000).statusCode() == 200 ? sent + TTL * 9 / 10 : sent;
            pause = TTL / 3;
          } catch (IOException e) {
            pause = 100;
          }
        }
      } catch (InterruptedException e) {
        // released
      }
    }

    @Override
    public void close() throws IOException, InterruptedException {
      keeper.interrupt();
      call("DELETE", lease, null);
    }
  }

  public static void main(String[] args) throws Exception {
    var pontoon = new Pontoon();
    switch (args[0]) {
      case "get":
        var value = pontoon.get(args[1]);
        if (value == null) {
          System.exit(1);
        }
        System.out.write(value);
        System.out.flush();
        break;
      case "watch":
        pontoon.watch(args[1], v -> System.out.println(v == null ? "(deleted)" : new String(v, UTF_8)));
        break;
      case "lock":
        int code;
        try (var lock = pontoon.new Lock(args[1])) {
          var command = new ProcessBuilder(Arrays.copyOfRange(args, 2, args.length)).inheritIO();
          command.environment().put("PONTOON_FENCE", String.valueOf(lock.fence));
          var process = command.start();
          while (!process.waitFor(50, TimeUnit.MILLISECONDS)) {
            if (!lock.isHeld()) {
              process.destroyForcibly();
            }
          }
          code = process.exitValue();
        }
        System.exit(code);
    }
  }
}
