"""The text of a sequencer, which travels in the Fencing-Token header."""

import random

import pytest

from fencelock import FenceError, Sequencer


def test_every_character_has_the_one_spelling_that_fences_accept():
    token = 2**63 - 1
    escapes = {" ": "%20", "%": "%25", "é": "%C3%A9", "🔒": "%F0%9F%94%92"}

    for character in {*map(chr, range(32, 127)), "é", "🔒"} - {"#", "/"}:
        name = f"a{character * 2}a"
        text = f"a{escapes.get(character, character) * 2}a#{token}"
        assert str(Sequencer(name, token)) == text
        assert Sequencer.parse(text, name=name).token == token

        for other in ["a", name + "a", name + " ", name.upper()]:
            with pytest.raises(FenceError):
                Sequencer.parse(text, name=other)


def test_tokens_keep_their_digits_and_their_order():
    seed = 1
    rng = random.Random(seed)

    for _ in range(2000):
        edge = rng.choice([2**53, 2**63, 10 ** rng.randrange(20)])
        token = rng.choice([edge + rng.randint(-2, 2), rng.getrandbits(64)])
        text, case = f"a#{token}", f"token {token}, seed {seed}"

        wrong = [f"a#0{token}", f"a#+{token}", f"a#{token}.0", f"{text}\n", f"{text}٣"]
        if 0 < token < 2**63:
            parsed = Sequencer.parse(text, name="a")
            assert (parsed.token, str(parsed)) == (token, text), case

            other = rng.choice([token - 1, token // 10, rng.getrandbits(63)]) or 1
            assert (Sequencer("a", other) < parsed) == (other < token), case
        else:
            wrong.append(text)

        for each in wrong:
            with pytest.raises(FenceError):
                Sequencer.parse(each, name="a")
                pytest.fail(f"accepted {each!r}, seed {seed}")
