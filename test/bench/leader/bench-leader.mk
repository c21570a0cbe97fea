# Purpose: measure write downtime when the leader is killed or stopped, and elections under overload
# Options: KILLS=n STOPS=n MINUTES=n

run: build
	@$(RUN_BENCHMARK) -bin $(BIN) \
	  $(if $(KILLS),-kills $(KILLS)) $(if $(STOPS),-stops $(STOPS)) $(if $(filter command line,$(origin MINUTES)),-minutes $(MINUTES))
