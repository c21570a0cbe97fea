# Purpose: compare all-reduce with Gloo, on one host and over links
# Options: OUT=FILE LINKS=host,1000,100 RANKS=2,4,8 SIZES=4K,32M,256M

run: programs
	@$(RUN_BENCHMARK) -bin $(BIN) -out "$(OUT)" \
	  $(if $(LINKS),-links $(LINKS)) $(if $(RANKS),-ranks $(RANKS)) $(if $(SIZES),-sizes $(SIZES))
