# Purpose: measure CLI startup, a shell loop of 200 submissions, and an idle agent after 300 tasks
# Options: SLURM=env adds Slurm

run: build
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(SLURM),-slurm "$(SLURM)")
