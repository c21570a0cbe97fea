// A libnvidia-ml.so.1 for tests.
//
// Without options, the library simulates driver 470 with two GPUs of different models. It lacks the
// functions of later drivers, such as nvmlDeviceGetGpuFabricInfo. With -DUPDATED, it simulates a
// newer library that does not match the loaded kernel module.
//
// With -DPROFILES, the library simulates driver 595. Environment variables control that driver:
//
//   NVML_PROFILE        name of an entry in profiles
//   NVML_USED_MIB       memory in use on each GPU
//   NVML_REMAP_PENDING  if 1, GPU 0 has a pending row remapping
//   NVML_REMAP_FAILED   if 1, a row remapping has failed on GPU 0
//   NVML_XID            XID error that GPU 0 reports once
//   NVML_RECOVERY       recovery action of each GPU; not supported if unset
//
// A process named uses-gpu-N has 1 GiB of memory on GPU N.
#include <glob.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { SUCCESS = 0, INVALID_ARGUMENT = 2, NOT_SUPPORTED = 3, TIMEOUT = 10, VERSION_MISMATCH = 18 };

typedef struct { int index; } gpu;
static gpu gpus[8] = {{0}, {1}, {2}, {3}, {4}, {5}, {6}, {7}};

int nvmlShutdown(void) { return SUCCESS; }
const char *nvmlErrorString(int code) { return code == VERSION_MISMATCH ? "Driver/library version mismatch" : "simulated error"; }
int nvmlDeviceGetHandleByIndex_v2(unsigned i, gpu **handle) {
	if (i >= 8) return INVALID_ARGUMENT;
	*handle = &gpus[i];
	return SUCCESS;
}
int nvmlDeviceGetUUID(gpu *g, char *text, unsigned size) { snprintf(text, size, "GPU-stub-%d", g->index); return SUCCESS; }
int nvmlDeviceGetMinorNumber(gpu *g, unsigned *minor) { *minor = g->index; return SUCCESS; }
int nvmlDeviceGetTemperature(gpu *g, int sensor, unsigned *celsius) { *celsius = 40 + g->index; return SUCCESS; }

typedef struct { unsigned pid; unsigned long long bytes; } process;

int nvmlDeviceGetComputeRunningProcesses(gpu *g, unsigned *count, process *list) {
	glob_t names;
	unsigned found = 0;
	if (glob("/proc/[0-9]*/comm", 0, NULL, &names) != 0) return NOT_SUPPORTED;
	for (size_t i = 0; i < names.gl_pathc && found < *count; i++) {
		FILE *f = fopen(names.gl_pathv[i], "r");
		int index;
		if (!f) continue;
		if (fscanf(f, "uses-gpu-%d", &index) == 1 && index == g->index) list[found++] = (process){atoi(names.gl_pathv[i] + strlen("/proc/")), 1ULL << 30};
		fclose(f);
	}
	globfree(&names);
	*count = found;
	return SUCCESS;
}

int nvmlDeviceGetPciInfo_v3(void) { return NOT_SUPPORTED; }
int nvmlDeviceGetMigMode(void) { return NOT_SUPPORTED; }
int nvmlDeviceGetGraphicsRunningProcesses(void) { return NOT_SUPPORTED; }
int nvmlDeviceGetUtilizationRates(void) { return NOT_SUPPORTED; }
int nvmlDeviceGetPowerUsage(void) { return NOT_SUPPORTED; }
int nvmlDeviceGetTotalEccErrors(void) { return NOT_SUPPORTED; }

#ifndef PROFILES

#ifdef UPDATED
int nvmlInit_v2(void) { return VERSION_MISMATCH; }
#else
int nvmlInit_v2(void) { return SUCCESS; }
#endif
int nvmlSystemGetDriverVersion(char *text, unsigned size) { snprintf(text, size, "470.256.02"); return SUCCESS; }
int nvmlDeviceGetCount_v2(unsigned *count) { *count = 2; return SUCCESS; }
int nvmlDeviceGetName(gpu *g, char *text, unsigned size) { snprintf(text, size, g->index ? "Tesla V100-SXM2-32GB" : "NVIDIA A100-SXM4-40GB"); return SUCCESS; }
int nvmlDeviceGetMemoryInfo(gpu *g, unsigned long long *sizes) { sizes[0] = sizes[1] = (g->index ? 32ULL : 40ULL) << 30; sizes[2] = 0; return SUCCESS; }
int nvmlDeviceGetPersistenceMode(gpu *g, int *mode) { *mode = 0; return SUCCESS; }
int nvmlDeviceGetNvLinkState(void) { return NOT_SUPPORTED; }
int nvmlDeviceGetP2PStatus(void) { return NOT_SUPPORTED; }
int nvmlEventSetCreate(void) { return NOT_SUPPORTED; }

#else

typedef struct {
	const char *key, *name;
	unsigned count;
	unsigned long long mib; // 0 if the GPU uses the host's memory
	unsigned nvlinks;       // 0 if the GPU has no NVLink fabric
	int multi_node;         // the fabric spans hosts
	int numa;               // the memory of GPU i is NUMA node 2+8i
} profile;

static const profile profiles[] = {
	{"H100", "NVIDIA H100 80GB HBM3", 8, 81559, 18, 0, 0},
	{"H200", "NVIDIA H200", 8, 143771, 18, 0, 0},
	{"B200", "NVIDIA B200", 8, 183359, 18, 0, 0},
	{"GB200", "NVIDIA GB200", 4, 189471, 18, 1, 1},
	{"GB10", "NVIDIA GB10", 1, 0, 0, 0, 0},
};
static const profile *host;

static unsigned long long setting(const char *name) { return getenv(name) ? strtoull(getenv(name), NULL, 10) : 0; }

int nvmlInit_v2(void) {
	const char *key = getenv("NVML_PROFILE");
	for (unsigned i = 0; key && i < sizeof profiles / sizeof *profiles; i++)
		if (strcmp(key, profiles[i].key) == 0) host = &profiles[i];
	return host ? SUCCESS : INVALID_ARGUMENT;
}
int nvmlSystemGetDriverVersion(char *text, unsigned size) { snprintf(text, size, "595.45.04"); return SUCCESS; }
int nvmlDeviceGetCount_v2(unsigned *count) { *count = host->count; return SUCCESS; }
int nvmlDeviceGetName(gpu *g, char *text, unsigned size) { snprintf(text, size, "%s", host->name); return SUCCESS; }
int nvmlDeviceGetPersistenceMode(gpu *g, int *mode) { *mode = 1; return SUCCESS; }

typedef struct { unsigned long long total, free, used; } memory;
int nvmlDeviceGetMemoryInfo(gpu *g, memory *m) {
	if (!host->mib) return NOT_SUPPORTED;
	m->total = host->mib << 20;
	m->used = setting("NVML_USED_MIB") << 20;
	m->free = m->total - m->used;
	return SUCCESS;
}

typedef struct { unsigned version; unsigned long long total, reserved, free, used; } memory_v2;
int nvmlDeviceGetMemoryInfo_v2(gpu *g, memory_v2 *m) {
	memory v1 = {0};
	int ret = nvmlDeviceGetMemoryInfo(g, &v1);
	*m = (memory_v2){m->version, v1.total, 0, v1.free, v1.used};
	return ret;
}

int nvmlDeviceGetNumaNodeId(gpu *g, unsigned *node) { *node = 2 + 8 * g->index; return host->numa ? SUCCESS : NOT_SUPPORTED; }

int nvmlDeviceGetRemappedRows(gpu *g, unsigned *corrected, unsigned *uncorrected, unsigned *pending, unsigned *failed) {
	*corrected = 1; // A completed remapping is harmless.
	*uncorrected = 1;
	*pending = g->index == 0 && setting("NVML_REMAP_PENDING");
	*failed = g->index == 0 && setting("NVML_REMAP_FAILED");
	return host->mib ? SUCCESS : NOT_SUPPORTED;
}

int nvmlDeviceGetNvLinkState(gpu *g, unsigned link, int *active) { *active = 1; return link < host->nvlinks ? SUCCESS : NOT_SUPPORTED; }
int nvmlDeviceGetP2PStatus(gpu *a, gpu *b, int capability, int *status) { *status = 0; return host->nvlinks ? SUCCESS : NOT_SUPPORTED; }

typedef struct { unsigned char cluster[16]; int status; unsigned clique; unsigned char state; } fabric;
int nvmlDeviceGetGpuFabricInfo(gpu *g, fabric *f) {
	if (!host->nvlinks) return NOT_SUPPORTED;
	*f = (fabric){.status = SUCCESS, .state = 3}; // NVML_GPU_FABRIC_STATE_COMPLETED
	if (host->multi_node) {
		for (int i = 0; i < 16; i++) f->cluster[i] = 0x11 * i;
		f->clique = 32766;
	}
	return SUCCESS;
}

typedef struct { unsigned id, scope; long long timestamp, latency; int type, ret; union { unsigned number; char bytes[8]; } value; } field;
int nvmlDeviceGetFieldValues(gpu *g, int count, field *fields) {
	for (field *f = fields; f < fields + count; f++) {
		f->ret = f->id == 230 && getenv("NVML_RECOVERY") ? SUCCESS : NOT_SUPPORTED; // NVML_FI_DEV_GET_GPU_RECOVERY_ACTION
		f->type = 1; // NVML_VALUE_TYPE_UNSIGNED_INT
		f->value.number = setting("NVML_RECOVERY");
	}
	return SUCCESS;
}

typedef struct { gpu *device; unsigned long long type, data; unsigned gpu_instance, compute_instance; } event;
int nvmlEventSetCreate(void **set) { *set = gpus; return SUCCESS; }
int nvmlEventSetFree(void) { return SUCCESS; }
int nvmlDeviceRegisterEvents(void) { return SUCCESS; }
int nvmlEventSetWait(void *set, event *e, unsigned timeout_ms) {
	static int reported;
	if (reported || !setting("NVML_XID")) {
		usleep(1000 * timeout_ms);
		return TIMEOUT;
	}
	reported = 1;
	*e = (event){&gpus[0], 8, setting("NVML_XID"), -1, -1}; // nvmlEventTypeXidCriticalError
	return SUCCESS;
}

#endif
