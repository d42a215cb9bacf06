// Package envproxy explains connections that gRPC sends through the proxy in HTTPS_PROXY. gRPC does that with and
// without TLS, and its errors do not say so.
//
// Nothing here returns the variable's value, which may contain a password.
package envproxy

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Explain appends the [Advice] for a client's endpoints to err. If there is none, it returns err itself.
func Explain(err error, endpoints []string) error {
	return Append(err, Advice(endpoints, endpoints...))
}

// Append appends advice, which may be empty, to err.
func Append(err error, advice string) error {
	switch {
	case advice == "":
		return err
	case strings.HasSuffix(err.Error(), "?"):
		return fmt.Errorf("%w %s", err, advice)
	}
	return fmt.Errorf("%w; %s", err, advice)
}

// Advice says how a client with these endpoints can reach the addresses without the proxy. It returns "" if the
// client uses no proxy for any of them.
func Advice(endpoints []string, addresses ...string) string {
	// etcd's client names its first endpoint as gRPC's target. If that one is exempt, gRPC uses no proxy at all.
	if len(endpoints) == 0 || !usesProxy(hostPort(endpoints[0])) {
		return ""
	}

	var hosts []string
	for _, address := range addresses {
		isSocket := strings.HasPrefix(address, "unix:") || strings.HasPrefix(address, "unixs:")
		target := url.URL{Host: hostPort(address)}
		if !isSocket && usesProxy(target.Host) && !slices.Contains(hosts, target.Hostname()) {
			hosts = append(hosts, target.Hostname())
		}
	}
	if len(hosts) == 0 {
		return ""
	}

	// Go reads a variable in lower case only if the one in upper case is empty.
	proxy, exemptions := "HTTPS_PROXY", "NO_PROXY"
	if os.Getenv(proxy) == "" {
		proxy = "https_proxy"
	}
	if os.Getenv(exemptions) == "" && os.Getenv("no_proxy") != "" {
		exemptions = "no_proxy (NO_PROXY would override it)"
	}
	return fmt.Sprintf("%s sends this connection through a proxy; to connect directly, add %s to %s",
		proxy, strings.Join(hosts, ","), exemptions)
}

// hostPort returns an endpoint without its scheme and path.
func hostPort(endpoint string) string {
	if u, err := url.Parse(endpoint); err == nil && u.Host != "" {
		return u.Host
	}
	return endpoint
}

// usesProxy asks the question that gRPC asks, so the same rules apply to NO_PROXY and to loopback.
func usesProxy(hostPort string) bool {
	proxy, err := http.ProxyFromEnvironment(&http.Request{URL: &url.URL{Scheme: "https", Host: hostPort}})
	return err == nil && proxy != nil
}

// refusalPattern finds the status in gRPC's error for a CONNECT request that was refused.
var refusalPattern = regexp.MustCompile(`failed to do connect handshake, response: \\*"HTTP/\S+ (\d{3})`)

// Refusal returns the proxy's status if err is its refusal to connect, and otherwise "". Show it in place of err,
// in which gRPC quotes the proxy's whole error page. Such a page may repeat the request with its credentials.
func Refusal(err error) string {
	if err == nil {
		return ""
	}
	match := refusalPattern.FindStringSubmatch(err.Error())
	if match == nil {
		return ""
	}

	code, _ := strconv.Atoi(match[1]) // always three digits
	return strings.TrimSpace(fmt.Sprintf("the proxy answered %d %s", code, http.StatusText(code)))
}
