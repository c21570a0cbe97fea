# Purpose: compare the start of a PyTorch image with Docker, on 400 Mbit/s links; needs root
# Options: IMAGES=dir NODES=n PROFILES=dir SMALL=1 TRAIN=1
# Needs: docker.io, docker-registry, micromamba, mmdebstrap, pigz

IMAGES ?= $(CACHE)/images

run: build
	test/bench/images/build.sh $(IMAGES)
	@$(RUN_BENCHMARK) -bin $(BIN) -images $(IMAGES) $(if $(NODES),-nodes $(NODES)) \
		$(if $(SMALL),-small) $(if $(TRAIN),-train) $(if $(PROFILES),-profiles $(PROFILES))
