"""Writes the base model of the GRPO example: a tiny Llama with random weights, and its tokenizer.

    python make_model.py DIRECTORY
"""

import argparse

import torch
from tokenizers import Regex, Tokenizer, decoders, models, pre_tokenizers
from transformers import LlamaConfig, LlamaForCausalLM, PreTrainedTokenizerFast

END = "</s>"
TOKENS = [*"0123456789=", END]


def make_tokenizer() -> PreTrainedTokenizerFast:
    """Returns a tokenizer that has one token for each character."""
    tokenizer = Tokenizer(models.WordLevel({token: i for i, token in enumerate(TOKENS)}, unk_token=END))
    tokenizer.pre_tokenizer = pre_tokenizers.Split(Regex("."), behavior="isolated")
    tokenizer.decoder = decoders.Fuse()
    return PreTrainedTokenizerFast(tokenizer_object=tokenizer, eos_token=END, clean_up_tokenization_spaces=False)


def make_model() -> LlamaForCausalLM:
    config = LlamaConfig(
        vocab_size=len(TOKENS),
        hidden_size=128,
        intermediate_size=256,
        num_hidden_layers=2,
        num_attention_heads=4,
        max_position_embeddings=32,
        bos_token_id=None,
        eos_token_id=TOKENS.index(END),
    )
    return LlamaForCausalLM(config)


def main() -> None:
    parser = argparse.ArgumentParser(description="Write a tiny Llama model with random weights.")
    parser.add_argument("directory")
    parser.add_argument("--seed", type=int, default=0)
    args = parser.parse_args()

    torch.manual_seed(args.seed)
    model = make_model()
    model.save_pretrained(args.directory)
    make_tokenizer().save_pretrained(args.directory)
    print(f"Wrote a model with {model.num_parameters():,} parameters to {args.directory}")


if __name__ == "__main__":
    main()
