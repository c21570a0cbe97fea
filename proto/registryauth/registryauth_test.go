package registryauth

import (
	"strings"
	"testing"
)

func mustParse(t *testing.T, text string) File {
	t.Helper()
	f, err := Parse([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestNewLoginReplacesOnlyThatOfItsRegistry(t *testing.T) {
	old := mustParse(t, `{"auths": {"https://index.docker.io/v1/": {"auth": "YTpi"},
		"r.example": {"identitytoken": "t"}}, "credsStore": "x"}`)
	merged := old.With(mustParse(t, `{"auths": {"docker.io": {"username": "c", "password": "d:e"}}}`))
	stored := mustParse(t, string(merged.Encode()))
	for registry, want := range map[string]Login{DockerHub: {Username: "c", Password: "d:e"}, "r.example": {Token: "t"}, "example": {}} {
		if got := stored.Find(registry); got != want {
			t.Errorf("Find(%q) = %+v, want %+v", registry, got, want)
		}
	}
	if len(stored.Auths) != 2 || strings.Contains(string(old.Encode()), "credsStore") {
		t.Errorf("the files are %s and %s, want two logins and no helper in each", old.Encode(), stored.Encode())
	}
}

// Docker Desktop keeps the passwords in the system's keychain, and lists only the registries.
func TestFileOfCredentialHelperHasNoLogins(t *testing.T) {
	if mustParse(t, `{"auths": {"r.example": {}}, "credsStore": "desktop"}`).HasLogins() {
		t.Error("HasLogins() = true, want false")
	}
}
