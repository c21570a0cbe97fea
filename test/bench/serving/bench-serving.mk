# Purpose: measure routing and autoscaling by replaying the Azure LLM trace against simulated engines
# Options: TRACE=FILE PARTS=a,b OUT=DIR

TRACE ?= $(TRACES)/azure-llm/AzureLLMInferenceTrace_conv.csv

run:
	@$(RUN_BENCHMARK) -trace "$(TRACE)" $(if $(PARTS),-parts $(PARTS)) $(if $(OUT),-out "$(OUT)")
