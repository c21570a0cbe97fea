# Purpose: run the manual's Dagster flow, with a failed shard and a retried step
# Needs: root
# Minutes: 1, plus 1 to install Dagster
# When: after changes to request IDs, reruns, or the outputs of arrays

DAGSTER := $(CACHE)/dagster-1.13.35

$(DAGSTER)/bin/dagster:
	python3 -m venv $(DAGSTER)
	$(DAGSTER)/bin/python -m pip install -q --disable-pip-version-check dagster==1.13.35

run: build $(DAGSTER)/bin/dagster
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_DAGSTER=$(DAGSTER) go test -count=1 -v -vet=off -exec $(CURDIR)/test/isolate ./test/external/dagster
