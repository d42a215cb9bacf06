package io.github.fencelock;

import static java.nio.charset.StandardCharsets.UTF_16LE;
import static java.nio.file.StandardOpenOption.APPEND;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatIllegalArgumentException;

import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.util.Base64;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class PemFilesTest {
    @Test
    void aBundleThatIsPartlyInUtf16IsRefused(@TempDir Path directory) throws Exception {
        TrustManagerFactory system = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        system.init((KeyStore) null);
        byte[] authority = ((X509TrustManager) system.getTrustManagers()[0]).getAcceptedIssuers()[0].getEncoded();
        String pem = "-----BEGIN CERTIFICATE-----\n" + Base64.getMimeEncoder().encodeToString(authority)
                + "\n-----END CERTIFICATE-----\n";

        Path bundle = Files.writeString(directory.resolve("ca.pem"), pem);
        assertThat(new PemFiles(bundle, null, null).get()).isNotNull();

        Files.writeString(bundle, pem, UTF_16LE, APPEND);
        assertThatIllegalArgumentException()
                .isThrownBy(() -> new PemFiles(bundle, null, null))
                .withMessageContainingAll(bundle.toString(), "UTF-8");
    }
}
