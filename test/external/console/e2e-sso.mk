# Purpose: sign in to the web console through Keycloak in Chromium
# Options: PICTURES=DIR
# Needs: java mvn chromium
# Minutes: 4, plus 1 to download Keycloak
# When: after changes to server/oidc, or to how the web console signs users in

KEYCLOAK_VERSION := 26.4.7
KEYCLOAK ?= $(CACHE)/keycloak/keycloak-quarkus-dist-$(KEYCLOAK_VERSION).tar.gz

$(KEYCLOAK):
	mvn -q -B dependency:copy -Dartifact=org.keycloak:keycloak-quarkus-dist:$(KEYCLOAK_VERSION):tar.gz -DoutputDirectory=$(@D)

run: build $(KEYCLOAK)
	$(CONSOLE)/build node_modules/.cache/llmos-test
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_CONSOLE=$(or $(PICTURES),$(CURDIR)/$(BIN)/pictures) LLMOS_TEST_KEYCLOAK=$(KEYCLOAK) \
		go test -count=1 -v -vet=off -timeout 20m -exec $(CURDIR)/test/isolate -run Keycloak ./test/external/console
