# Purpose: compare what an event costs the server for each affected item at 2,000 nodes and at 200
# Options: NODES=n or NODES=small,large; ONLY=event,event; RANKS_PER_NODE=n; REPLACE=1 for a gang with on_failure: replace; PROFILES=DIR

run:
	@$(RUN_BENCHMARK) \
	  $(if $(NODES),-nodes "$(NODES)") $(if $(ONLY),-only "$(ONLY)") \
	  $(if $(RANKS_PER_NODE),-ranks-per-node $(RANKS_PER_NODE)) $(if $(REPLACE),-replace) $(if $(PROFILES),-profiles "$(PROFILES)")
