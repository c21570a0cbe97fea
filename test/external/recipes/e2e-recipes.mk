# Purpose: run the manual's recipes for W&B, Gradio and py-spy with the real programs
# Needs: root
# Minutes: 1, plus 2 to install the programs
# When: after changes to docs/recipes.md, to the gateway's path prefixes, or to llmos exec

RECIPE_PACKAGES := wandb==0.32.0 gradio==6.34.0 py-spy==0.4.4
RECIPES := $(CACHE)/recipes-wandb-0.32.0-gradio-6.34.0-py-spy-0.4.4

$(RECIPES)/installed:
	python3 -m venv $(RECIPES)
	$(RECIPES)/bin/python -m pip install -q --disable-pip-version-check $(RECIPE_PACKAGES)
	touch $@

run: build $(RECIPES)/installed
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_RECIPES=$(RECIPES) \
	  go test -count=1 -v -vet=off -exec $(CURDIR)/test/isolate -skip MLflow ./test/external/recipes
