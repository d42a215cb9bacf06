package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.PrivateKey;
import java.security.PublicKey;
import java.security.Signature;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import org.jspecify.annotations.Nullable;

/** The same TLS files as the command line's. They are loaded again when they change. */
final class PemFiles implements Supplier<SSLContext> {
    static final List<String> VARIABLES =
            List.of("FENCELOCK_TLS_DIR", "FENCELOCK_CLIENT_CACERT", "FENCELOCK_CLIENT_CERT", "FENCELOCK_CLIENT_KEY");
    private static final long CHECK_MILLIS = 1000;

    private final @Nullable Path ca; // null for the JVM's trust store
    private final @Nullable Path certificate;
    private final @Nullable Path key;

    private final ReentrantLock checking = new ReentrantLock(); // guards the next two fields
    private Moment checked = Moment.now();
    private List<String> contents = List.of();
    private volatile SSLContext context;

    PemFiles(@Nullable Path ca, @Nullable Path certificate, @Nullable Path key) {
        Settings.require((certificate == null) == (key == null), "set both the client's certificate and its key");
        this.ca = ca;
        this.certificate = certificate;
        this.key = key;

        try {
            load();
        } catch (IOException | GeneralSecurityException e) {
            throw new IllegalArgumentException("load the TLS files: " + e, e);
        }
    }

    /** Files that are named individually take precedence over the directory. With a JWT, the directory supplies only the CA. */
    static PemFiles fromEnvironment(Map<String, String> variables, @Nullable String user, @Nullable Credentials login) {
        Path directory = path(variables.get("FENCELOCK_TLS_DIR"));
        Path ca = path(variables.get("FENCELOCK_CLIENT_CACERT"));
        Path certificate = path(variables.get("FENCELOCK_CLIENT_CERT"));
        Path key = path(variables.get("FENCELOCK_CLIENT_KEY"));
        if (directory == null) {
            return new PemFiles(ca, certificate, key);
        }

        boolean needsCertificate = certificate == null && key == null && !(login instanceof JwtFile);
        String name = needsCertificate ? choose(directory, user) : null;
        Settings.require( // or a misspelled user would act with another one's certificate
                user == null || login != null || user.equals(name),
                "FENCELOCK_TLS_DIR gives no certificate for FENCELOCK_CLIENT_USER: "
                        + "correct or unset the user, or set FENCELOCK_CLIENT_PASSWORD");

        if (name != null) {
            certificate = directory.resolve(name + ".pem");
            key = directory.resolve(name + ".key");
        }
        return new PemFiles(ca != null ? ca : directory.resolve("ca.pem"), certificate, key);
    }

    private static @Nullable Path path(@Nullable String text) {
        return text == null ? null : Text.path(text);
    }

    /** Chooses the certificate of the user, the only client, or root. If there is no client, it chooses a member's, as Go does. */
    private static @Nullable String choose(Path directory, @Nullable String user) {
        List<String> members = new ArrayList<>();
        List<String> clients = new ArrayList<>();
        try (Stream<Path> files = Files.list(directory)) {
            for (Path file :
                    files.filter(f -> f.toString().endsWith(".pem")).sorted().toList()) {
                String name = file.getFileName().toString().replaceFirst("\\.pem$", "");
                if (!Files.isRegularFile(directory.resolve(name + ".key"))) {
                    continue;
                }

                X509Certificate found = certificates(read(file), file)[0];
                String subject = found.getSubjectX500Principal().getName();
                if (subject.contains("CN=fencelock member")) {
                    members.add(name);
                } else if (!subject.contains("CN=fencelock peer") && found.getBasicConstraints() < 0) {
                    clients.add(name);
                }
            }
        } catch (IOException | GeneralSecurityException e) {
            throw new IllegalArgumentException("read the certificates in FENCELOCK_TLS_DIR: " + e, e);
        }

        if (clients.contains(user)) {
            return user;
        }
        if (clients.size() <= 1) {
            return Stream.concat(clients.stream(), members.stream()).findFirst().orElse(null);
        }
        Settings.require(
                clients.contains("root"),
                "FENCELOCK_TLS_DIR has the certificates of " + clients + ": choose one with FENCELOCK_CLIENT_USER");
        return "root";
    }

    @Override
    public SSLContext get() {
        if (checking.tryLock()) {
            try {
                if (checked.age() >= CHECK_MILLIS) {
                    checked = Moment.now();
                    load();
                }
            } catch (IOException | GeneralSecurityException | IllegalArgumentException e) {
                // This happens between the renewal of a certificate and that of its key.
                Threads.LOG.log(System.Logger.Level.WARNING, "the previous TLS files are still in use: " + e);
            } finally {
                checking.unlock();
            }
        }
        return context;
    }

    private void load() throws IOException, GeneralSecurityException {
        List<String> current = List.of(read(ca), read(certificate), read(key));
        if (current.equals(contents)) {
            return;
        }
        contents = current; // so that files that cannot be used are reported only once

        KeyStore trusted = null;
        if (ca != null) {
            trusted = emptyStore();
            for (X509Certificate authority : certificates(current.get(0), ca)) {
                trusted.setCertificateEntry("ca" + trusted.size(), authority);
            }
        }

        KeyStore own = emptyStore();
        if (certificate != null) {
            X509Certificate[] chain = certificates(current.get(1), certificate);
            own.setKeyEntry("client", privateKey(current.get(2), chain[0].getPublicKey()), new char[0], chain);
        }

        TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(trusted);
        KeyManagerFactory keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        keys.init(own, new char[0]);

        SSLContext loaded = SSLContext.getInstance("TLS");
        loaded.init(keys.getKeyManagers(), trust.getTrustManagers(), null);
        context = loaded;
    }

    private PrivateKey privateKey(String pem, PublicKey expected) throws GeneralSecurityException {
        List<byte[]> blocks = blocks(pem, "PRIVATE KEY");
        Settings.require(
                !blocks.isEmpty(),
                key + " has no unencrypted PKCS #8 key: save it as UTF-8, or convert it with \"openssl pkey\"");
        String algorithm = expected.getAlgorithm();
        PrivateKey found = KeyFactory.getInstance(algorithm).generatePrivate(new PKCS8EncodedKeySpec(blocks.get(0)));

        // The JDK does not check that the key matches the certificate.
        Map<String, String> schemes = Map.of("EC", "SHA256withECDSA", "RSA", "SHA256withRSA");
        Signature signature = Signature.getInstance(schemes.getOrDefault(algorithm, algorithm));
        signature.initSign(found);
        signature.update((byte) 0);
        byte[] signed = signature.sign();
        signature.initVerify(expected);
        signature.update((byte) 0);
        Settings.require(signature.verify(signed), key + " is not the key of " + certificate);
        return found;
    }

    private static X509Certificate[] certificates(String pem, Path file) throws GeneralSecurityException {
        CertificateFactory factory = CertificateFactory.getInstance("X.509");
        List<X509Certificate> found = new ArrayList<>();
        for (byte[] block : blocks(pem, "CERTIFICATE")) {
            found.add((X509Certificate) factory.generateCertificate(new ByteArrayInputStream(block)));
        }
        Settings.require(!found.isEmpty(), file + " has no certificate in PEM format: check it, and save it as UTF-8");
        return found.toArray(X509Certificate[]::new);
    }

    private static List<byte[]> blocks(String pem, String label) {
        if (pem.contains("\0")) {
            return List.of(); // a part of the file is in UTF-16, and its blocks would be skipped silently
        }
        return Pattern.compile("-----BEGIN " + label + "-----([^-]*)-----END")
                .matcher(pem)
                .results()
                .map(block -> Base64.getMimeDecoder().decode(block.group(1)))
                .toList();
    }

    private static KeyStore emptyStore() throws IOException, GeneralSecurityException {
        // The store stays in memory, where the slow encryption of PKCS12 gains nothing.
        KeyStore store = KeyStore.getInstance("JKS");
        store.load(null, null);
        return store;
    }

    private static String read(@Nullable Path file) throws IOException {
        return file == null ? "" : new String(Files.readAllBytes(file), UTF_8);
    }
}
