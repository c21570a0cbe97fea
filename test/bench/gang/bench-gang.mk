# Purpose: fail unless a large gang's save and restart cost a real server at most a twentieth of their cost at BASE
# Options: BASE=COMMIT, by default d53cb9d1; BASE_BIN=DIR with the base's binaries; SAVE_RANKS=n RESTART_RANKS=n RANKS_PER_NODE=n

run: build
	@$(RUN_BENCHMARK) -bin $(BIN) \
	  $(if $(BASE),-base "$(BASE)") $(if $(BASE_BIN),-base-bin "$(BASE_BIN)") $(if $(RANKS_PER_NODE),-ranks-per-node $(RANKS_PER_NODE)) \
	  $(if $(SAVE_RANKS),-save-ranks $(SAVE_RANKS)) $(if $(RESTART_RANKS),-restart-ranks $(RESTART_RANKS))
