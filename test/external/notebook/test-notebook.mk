# Purpose: submit functions from a notebook job through a two-minute network outage; takes about three minutes
# Options: CUT=TIME
# Minutes: 4, plus 1 to install 350 MB
# When: after changes to cmd/llmos/taskattach or agent/taskapi

# The first run installs Jupyter from PyPI.
NOTEBOOK := $(CACHE)/jupyterlab-4.7.1

$(NOTEBOOK)/ready:
	rm -rf $(NOTEBOOK) && python3 -m venv $(NOTEBOOK)
	$(NOTEBOOK)/bin/pip install -q --disable-pip-version-check jupyterlab==4.7.1 jupyter_server==2.21.3 ipykernel==7.4.0 websocket-client==1.9.2 cloudpickle==3.1.3
	touch $@

run: programs $(NOTEBOOK)/ready
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_NOTEBOOK=$(NOTEBOOK) LLMOS_TEST_CUT=$(CUT) go test -count=1 -v -timeout 10m ./test/external/notebook
