# Purpose: keep a real MLflow server's runs on a volume through an update, a drain, a power cut and a lost node
# Needs: root
# Minutes: 5, plus 2 to install MLflow
# When: after changes to volumes, or to the updates and drains of services

MLFLOW := $(CACHE)/mlflow-3.19.0

$(MLFLOW)/bin/mlflow:
	python3 -m venv $(MLFLOW)
	$(MLFLOW)/bin/python -m pip install -q --disable-pip-version-check mlflow==3.19.0

run: build $(MLFLOW)/bin/mlflow
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_MLFLOW=$(MLFLOW) \
	  go test -count=1 -v -vet=off -timeout 20m -exec $(CURDIR)/test/isolate -run MLflow ./test/external/recipes
