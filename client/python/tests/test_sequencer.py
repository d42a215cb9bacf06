"""The text of a sequencer, which travels in the Fencing-Token header."""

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
