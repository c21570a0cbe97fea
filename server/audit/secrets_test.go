package audit_test

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"

	pb "llmos/proto/llmos/v1"
	"llmos/server/audit"
)

// secretLikeWords lists substrings of field names that suggest a secret.
var secretLikeWords = []string{"key", "token", "secret", "env", "password", "passphrase", "credential", "login", "private", "sealed", "auth"}

// harmlessFields maps each field that looks like a secret but is not to the reason why it is safe
// to log.
var harmlessFields = map[string]string{
	"llmos.v1.ClusterMeta.private_default_outputs": "a setting",
	"llmos.v1.Checkpoint.proof":                    "the leader removes it before it proposes a command",
	"llmos.v1.ArtifactRef.manifest_sha256":         "names content, which only those may read who may read its artifact",
	"llmos.v1.ArtifactVersion.manifest_sha256":     "likewise",
	"llmos.v1.ArtifactVersion.files_sha256":        "likewise",
	"llmos.v1.Checkpoint.manifest_sha256":          "likewise",
	"llmos.v1.CheckpointContent.manifest_sha256":   "likewise",
	"llmos.v1.HoldArtifact.manifest_sha256":        "likewise",
	"llmos.v1.SavedModel.sha256":                   "likewise",
	"llmos.v1.StoredImage.manifest_sha256":         "likewise",
	"llmos.v1.StoredPart.manifest_sha256":          "likewise",
	"llmos.v1.AddRoundPart.manifest_sha256":        "names content, which only the tasks of its run may read",
	"llmos.v1.JoinRound.weights_sha256":            "a checksum that sites compare, and that grants nothing",
	"llmos.v1.SiteSettings.layout_sha256":          "likewise",
	"llmos.v1.WeightsOffer.source":                 "a hash of a manifest's digest",
	"llmos.v1.HookFailure.job_key":                 "identifies a job, and grants nothing",
	"llmos.v1.VerifyHash.hash":                     "of the state",
	"llmos.v1.Node.key_sha256":                     "of a public key",
	"llmos.v1.ShutNode.key_sha256":                 "likewise",
	"llmos.v1.ConsumeToken.key_sha256":             "likewise",
	"llmos.v1.Node.keys_revision":                  "a number",
	"llmos.v1.SealedKey.certificate_der":           "everybody who connects gets it",
	"llmos.v1.ChangeCluster.recovery_key":          "the number of a key",
	"llmos.v1.ClusterMeta.recovery_key":            "the number of a key",
	"llmos.v1.ChangeCluster.content_key_epoch":     "a number",
	"llmos.v1.ClusterMeta.content_key_epoch":       "a number",
	"llmos.v1.ClusterMeta.content_key_rotated_ms":  "a time",
	"llmos.v1.ExprMatch.key":                       "name of a label",
	"llmos.v1.RightsLimit.other_author":            "a flag",
	"llmos.v1.JoinToken.login_ttl_ms":              "a duration",
	"llmos.v1.JoinToken.expire_login":              "a flag",
	"llmos.v1.ChangeAccess.revoke_credential":      "the ID of a token or login",
	"llmos.v1.Collect.tokens_expired_before_ms":    "a time",
	"llmos.v1.PersonalKey.login":                   "the ID of a token or login",
	"llmos.v1.Destination.credential":              "the ID of a token or login",
	"llmos.v1.IdentityProvider.client_secret":      "everybody who logs in gets it",
	"llmos.v1.SecretUse.secret":                    "the name of a secret",
	"llmos.v1.SecretUse.env":                       "whether it is a variable",
	"llmos.v1.RateLimit.tokens_per_min":            "of language models",
	"llmos.v1.ScaleSpec.tokens_per_s":              "likewise",
	"llmos.v1.TokenCharge.prompt_tokens":           "likewise",
	"llmos.v1.TokenCharge.completion_tokens":       "likewise",
}

// TestSecretLikeFieldsAreMarkedSensitive walks every message that a command can contain. A field
// that may be a secret must either be marked as sensitive in its proto file, which keeps it out of
// the audit log, or be listed in harmlessFields.
func TestSecretLikeFieldsAreMarkedSensitive(t *testing.T) {
	seen, listed, marked := map[protoreflect.FullName]bool{}, map[string]bool{}, 0
	var walk func(m protoreflect.MessageDescriptor)
	walk = func(m protoreflect.MessageDescriptor) {
		if seen[m.FullName()] {
			return
		}
		seen[m.FullName()] = true
		for i := range m.Fields().Len() {
			f := m.Fields().Get(i)
			if audit.IsSensitiveField(f) {
				marked++
				continue
			}
			holds := f.Message() == nil || f.IsMap()
			named := slices.ContainsFunc(secretLikeWords, func(word string) bool { return strings.Contains(string(f.Name()), word) })
			name := string(m.FullName()) + "." + string(f.Name())
			if _, known := harmlessFields[name]; known {
				listed[name] = true
			} else if !m.IsMapEntry() && holds && (named || f.Kind() == protoreflect.BytesKind) {
				t.Errorf("%s may be a secret: mark it with [(sensitive) = true] in its proto file, or add it to harmlessFields", name)
			}
			if f.Message() != nil {
				walk(f.Message())
			}
		}
	}
	walk((&pb.Command{}).ProtoReflect().Descriptor())
	if marked < 4 {
		t.Errorf("the walk found %d fields marked as sensitive, want at least 4", marked)
	}
	for name := range harmlessFields {
		if !listed[name] {
			t.Errorf("%s is listed as harmless, but does not exist or is marked as sensitive; remove it from the list", name)
		}
	}
}
