package issuers

import (
	"cmp"
	"slices"
	"strings"
	"testing"

	"github.com/fencelock/fencelock/internal/test/texts"
)

// Administrators add users by these names, so their form must not change.
func TestNamesOfUsers(t *testing.T) {
	for subject, want := range map[string]string{
		"system:serviceaccount:team-1:api.v2": "k8s/team-1/api.v2",
		"system:serviceaccount:a:b:c":         "k8s/system%3Aserviceaccount%3Aa%3Ab%3Ac",
		"billing/api":                         "k8s/billing%2Fapi",
		"ann@example.com":                     "k8s/ann@example.com",
	} {
		if got := (Issuer{Prefix: "k8s/"}).userOf(subject); got != want {
			t.Errorf("%s: got %s, want %s", subject, got, want)
		}
	}
}

func TestNoTwoSubjectsShareAUser(t *testing.T) {
	const account = "system:serviceaccount:"
	long := strings.Repeat("a", 1000)
	subjects := slices.Concat(
		texts.All(3, "a", "A", "/", ":", ".", "@", "%", "%40", "%2F", "%25", "+", " ", "k8s/", "root"),
		texts.All(4, account, "System:serviceaccount:", "system:", "serviceaccount:", "a:a", "a", ":", "/", "\n"),
		[]string{long + "a", long + "b", account + "a:" + long + "a", account + "a:" + long + "b"},
	)
	for _, rest := range texts.All(5, "a", "A", ":", "/", ".", "-") {
		subjects = append(subjects, account+rest)
	}
	for _, b := range texts.Bytes() {
		subjects = append(subjects, b, "a"+b+"a", b+account+"a:a", account+"a"+b+"a", account+"a:a"+b)
	}

	users := texts.Distinct[[2]string]{}
	for _, issuer := range []Issuer{{URL: Kubernetes}, {URL: Kubernetes, Prefix: "a/a/"}, {URL: "https://id", Prefix: "A/"}} {
		issuer = issuer.withDefaults()
		for _, subject := range subjects {
			user := issuer.userOf(subject)
			users.Add(t, [2]string{issuer.Prefix, subject}, user)
			if !strings.HasPrefix(user, issuer.Prefix) {
				t.Fatalf("%q: got the user %q, want one with the prefix %q", subject, user, issuer.Prefix)
			}
		}
	}
}

// Every user has its issuer's prefix. So issuers share no user as long as Check refuses a prefix that begins with another,
// wherever the two are in the list.
func TestNoTwoIssuersShareAUser(t *testing.T) {
	prefixes := texts.All(3, "a", "/", "a/", "k8s/")
	isValid := func(prefix string) bool { return strings.HasSuffix(prefix, "/") && !strings.Contains("/"+prefix, "//") }
	alias, unrelated := Issuer{URL: "https://alias", AliasOf: Kubernetes}, Issuer{URL: "https://unrelated", Prefix: "z/"}

	for _, configured := range append([]string{""}, prefixes...) {
		kubernetes := Issuer{URL: Kubernetes, Prefix: configured}
		first := cmp.Or(configured, "k8s/")
		for _, second := range prefixes {
			other := Issuer{URL: "https://id", Prefix: second}
			want := isValid(first) && isValid(second) && !strings.HasPrefix(first, second) && !strings.HasPrefix(second, first)

			for _, list := range [][]Issuer{
				{kubernetes, other}, {other, kubernetes}, {alias, kubernetes, unrelated, other}, {unrelated, other, alias, kubernetes},
			} {
				if err := Check(list); (err == nil) != want {
					t.Fatalf("%+v: got %v, want it accepted: %t", list, err, want)
				}
			}
		}
	}
}
