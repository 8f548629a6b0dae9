import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.HttpURLConnection;
import java.net.InetAddress;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.regex.Pattern;
import javax.net.ssl.HttpsURLConnection;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/**
 * Reads, writes, watches and locks keys in Pontoon, using only Java 11 or later.
 *
 * <pre>
 * java Pontoon.java get KEY                  print the value of KEY
 * java Pontoon.java put KEY VALUE            set the value of KEY
 * java Pontoon.java del KEY                  delete KEY
 * java Pontoon.java update KEY COMMAND...    pipe the value through COMMAND; retry if KEY changes in the meantime
 * java Pontoon.java watch PREFIX             print the keys with PREFIX and then each change, as lines of JSON
 * java Pontoon.java lock NAME COMMAND...     run COMMAND while holding the lock NAME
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
  static final Set<Integer> RETRY_STATUSES = Set.of(429, 500, 502, 503, 504);
  static final Pattern REVISION = Pattern.compile("\"revision\":(\\d+)");

  final List<String> members = new ArrayList<>();
  final AtomicInteger current = new AtomicInteger(); // the member to use, modulo their number
  final HttpClient http;

  public Pontoon() throws IOException, GeneralSecurityException {
    for (String member : ENDPOINTS.split(",")) {
      member = member.replaceFirst("/$", "");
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
  HttpResponse<byte[]> send(String method, String path, byte[] body, int timeout, String... headers)
      throws IOException, InterruptedException {
    int used = current.get();
    var member = members.get(used % members.size());
    var request = HttpRequest.newBuilder(URI.create(member + path))
        .method(method, body == null ? BodyPublishers.noBody() : BodyPublishers.ofByteArray(body));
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
      if (!RETRY_STATUSES.contains(response.statusCode())) {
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
  HttpResponse<byte[]> call(String method, String path, byte[] body, String... headers)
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

  static void check(HttpResponse<byte[]> response) throws IOException {
    if (response.statusCode() >= 300) {
      throw rejected(response);
    }
  }

  /** Sets the value of a key. */
  public void put(String key, byte[] value) throws IOException, InterruptedException {
    check(call("PUT", pathOf(key), value));
  }

  /** Deletes a key, if it exists. */
  public void delete(String key) throws IOException, InterruptedException {
    check(call("DELETE", pathOf(key), null));
  }

  /** Computes a new value from the old one. */
  public interface Change {
    byte[] apply(byte[] value) throws IOException, InterruptedException;
  }

  /** Changes a value without losing concurrent updates. A missing key counts as empty. */
  public void update(String key, Change change) throws IOException, InterruptedException {
    HttpResponse<byte[]> response;
    do {
      var old = call("GET", pathOf(key), null);
      if (old.statusCode() == 404) {
        response = call("PUT", pathOf(key), change.apply(new byte[0]), "If-None-Match", "*");
      } else {
        check(old);
        response = call("PUT", pathOf(key), change.apply(old.body()), "If-Match", old.headers().firstValue("ETag").get());
      }
    } while (response.statusCode() == 412);
    check(response);
  }

  /** Prepares a watch request. Unlike HttpClient, HttpURLConnection has a timeout for pauses in a response. */
  HttpURLConnection openWatch(String prefix, String lastRevision) throws IOException {
    var member = members.get(current.get() % members.size());
    var path = "/v1/watch?initial=true&progress=2s&prefix=" + URLEncoder.encode(prefix, UTF_8);
    var connection = (HttpURLConnection) URI.create(member + path).toURL().openConnection();
    if (connection instanceof HttpsURLConnection) {
      ((HttpsURLConnection) connection).setSSLSocketFactory(http.sslContext().getSocketFactory());
    }
    connection.setConnectTimeout(2000);
    connection.setReadTimeout(6000);
    connection.setRequestProperty("Accept", "application/x-ndjson");
    if (TOKEN != null) {
      connection.setRequestProperty("Authorization", "Bearer " + TOKEN);
    }
    if (lastRevision != null) {
      connection.setRequestProperty("Last-Event-ID", lastRevision);
    }
    return connection;
  }

  /**
   * Passes JSON messages to a function: the keys with the prefix, in messages that have "initial" set, and then each
   * change. After a long interruption, the watch starts over with all keys.
   */
  public void watch(String prefix, Consumer<String> use) throws IOException, InterruptedException {
    int attempts = 0; // attempts since a member last responded
    for (String last = null; ; Thread.sleep(100)) { // last is the revision after which to resume
      if (attempts == members.size()) {
        System.err.println("could not reach any member; retrying");
      }
      attempts++;
      var connection = openWatch(prefix, last);
      int status = 0;
      try {
        status = connection.getResponseCode();
        if (!RETRY_STATUSES.contains(status)) {
          attempts = 0;
        }
        var lines = new BufferedReader(new InputStreamReader(connection.getInputStream(), UTF_8));
        for (var line = lines.readLine(); line != null; line = lines.readLine()) {
          var revision = REVISION.matcher(line);
          if (line.contains("\"compacted\":true")) {
            last = null;
          } else if (!line.contains("\"more\":true") && revision.find()) { // a long initial list is split
            last = revision.group(1);
          }
          if (line.contains("\"events\":") || line.contains("\"initial\":true")) {
            use.accept(line);
          }
        }
      } catch (IOException e) {
        if (status >= 400 && !RETRY_STATUSES.contains(status)) {
          if (last == null) {
            throw e;
          }
          last = null; // it is too late to resume
        }
      } finally {
        connection.disconnect();
      }
      current.incrementAndGet(); // the member ended the watch or is not responding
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
        var response = call("PUT", path + "?ttl=" + TTL + "ms", holder.getBytes(UTF_8), "If-None-Match", "*");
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

  /** Runs a command with the given input, and returns its output. */
  static byte[] pipe(byte[] input, List<String> command) throws IOException, InterruptedException {
    var file = Files.write(Files.createTempFile("pontoon", null), input);
    try {
      var process = new ProcessBuilder(command)
          .redirectInput(file.toFile())
          .redirectError(ProcessBuilder.Redirect.INHERIT)
          .start();
      var output = process.getInputStream().readAllBytes();
      if (process.waitFor() != 0) {
        throw new IOException(command.get(0) + " failed");
      }
      return output;
    } finally {
      Files.delete(file);
    }
  }

  /** Runs a command while holding a lock, and returns its exit code. Kills the command if the lock is lost. */
  int runLocked(String name, List<String> command) throws IOException, InterruptedException {
    try (var lock = new Lock(name)) {
      var builder = new ProcessBuilder(command).inheritIO();
      builder.environment().put("PONTOON_FENCE", String.valueOf(lock.fence));
      // The command must not outlive the lock, which expires after its TTL if this program is terminated.
      Runnable killCommand = () -> ProcessHandle.current().descendants().forEach(ProcessHandle::destroyForcibly);
      Runtime.getRuntime().addShutdownHook(new Thread(killCommand));
      var process = builder.start();
      while (!process.waitFor(50, TimeUnit.MILLISECONDS)) {
        if (!lock.isHeld()) {
          killCommand.run();
          throw new IOException("lost the lock");
        }
      }
      return process.exitValue();
    }
  }

  /** Writes to standard output, and exits if that fails, usually because the reader of a pipe has exited. */
  static void print(byte[] output) {
    System.out.write(output, 0, output.length);
    if (System.out.checkError()) { // also flushes
      System.exit(141); // 128 + SIGPIPE, as in a shell
    }
  }

  static void usage() {
    System.err.println("usage: Pontoon.java get KEY | put KEY VALUE | del KEY | update KEY COMMAND... | "
        + "watch PREFIX | lock NAME COMMAND...");
    System.exit(2);
  }

  void run(String command, String key, List<String> args) throws IOException, InterruptedException {
    if (command.equals("get") && args.isEmpty()) {
      var value = get(key);
      if (value == null) {
        throw new IOException("key not found");
      }
      print(value);
    } else if (command.equals("put") && args.size() == 1) {
      put(key, args.get(0).getBytes(UTF_8));
    } else if (command.equals("del") && args.isEmpty()) {
      delete(key);
    } else if (command.equals("update") && !args.isEmpty()) {
      update(key, value -> pipe(value, args));
    } else if (command.equals("watch") && args.isEmpty()) {
      watch(key, line -> print((line + "\n").getBytes(UTF_8)));
    } else if (command.equals("lock") && !args.isEmpty()) {
      System.exit(runLocked(key, args));
    } else {
      usage();
    }
  }

  public static void main(String[] args) throws Exception {
    if (args.length < 2) {
      usage();
    }
    try {
      new Pontoon().run(args[0], args[1], List.of(args).subList(2, args.length));
    } catch (IOException e) {
      System.err.println(e.getMessage());
      System.exit(1);
    }
  }
}
