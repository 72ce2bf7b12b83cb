"""`WordFilter`: finds blocked words in a player's text, also when they are disguised.

The text is split into *letters*, each with the few readings that it could stand for. From each place where a
word can begin, the search follows those readings through a trie of the blocked words. It never goes back in
the text, and it ends at the depth of the trie, so the cost is proportional to the length of the text.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import pairwise
from operator import itemgetter
from typing import Final
from unicodedata import category, normalize

from connserver.parts.visible_text import is_invisible

MASK: Final = "****"
MAX_WORD_CHARS: Final = 256

_LOOKALIKES: Final = {
    "a": "4@аαɑ", "b": "8вьβ", "c": "¢сϲ", "d": "ԁđ", "e": "3€еε", "f": "ƒ", "g": "69ɡ", "h": "нһη",
    "i": "1!|іι", "j": "ј", "k": "кκ", "l": "1|ł", "m": "мμ", "n": "пην", "o": "0оοø", "p": "рρ",
    "r": "г", "s": "5$ѕ", "t": "7+тτ", "u": "υμ", "v": "ν", "w": "ԝω", "x": "хχ×", "y": "уγυ", "z": "2ζ",
    "а": "a@", "б": "6", "в": "b", "е": "e", "з": "3", "к": "k", "м": "m", "н": "h", "о": "o0", "р": "p",
    "с": "c", "т": "t", "у": "y", "х": "x",
}  # fmt: skip
"""For each Latin and Cyrillic letter, the characters that players write in its place."""
_SUBSTITUTES: Final = {
    char: tuple(letter for letter, others in _LOOKALIKES.items() if char in others)
    for char in "".join(_LOOKALIKES.values())
}
_OWN_LETTERS: Final = frozenset("ñåäöçğşčšžй")
"""Letters of their own in their alphabets, which do not stand for the plain letter: "año" is not "ano"."""
_APOSTROPHES: Final = "'’ʼ"
_is_accent: Final = re.compile(
    r"[\u0300-\u036f\u0483-\u0489\u1ab0-\u1aff\u1dc0-\u1dff\u20d0-\u20ff\ufe20-\ufe2f"
    r"\u0591-\u05bd\u05bf\u05c1\u05c2\u0610-\u061a\u064b-\u065f\u0670\U0001f3fb-\U0001f3ff]"
).match
"""Decorative marks, the optional vowels of Hebrew and Arabic, and skin tones. Other marks are letters."""
_is_unspaced: Final = re.compile(
    r"[\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff\u3040-\u30ff\u3400-\u9fff\U00020000-\U0003ffff]"
).match
"""Thai, Lao, Burmese, Khmer, Japanese and Chinese, which have no spaces between words."""
_is_han: Final = re.compile(r"[\u3400-\u9fff\U00020000-\U0003ffff]").match
_is_one_run: Final = re.compile(r"[\u30a1-\u30fa\u30fc]{2}|\d{2}").match
"""Two katakana or two digits, which belong to one word or number."""
_parse_entry: Final = re.compile(r"(\*(?=[^*]))?(.*?)(?:((?<=[^*])\*)|(?<=\w)[,;])?", re.DOTALL).fullmatch
"""Separates the wildcards and a leftover comma or semicolon. The stars of "f***" are no wildcards."""
_is_quantity: Final = re.compile(r"\d+[smhdk]|(?:\w )?\d+[-/:.,]\d+[smhdk]?").fullmatch
"""A duration, an amount or a score, whose digits are no lookalikes: "45s", "a 5-5"."""
_COMMENT: Final = re.compile(r"(?:^|\s)#+(?:\s.*|$)", re.DOTALL)
_BOXED_ALPHABETS: Final = (0x1F150, 0x1F170)
"""Where A is among the letters on black circles and squares, which Unicode does not decompose."""
_SMALL_CAPITALS: Final = dict(zip("ᴀʙᴄᴅᴇꜰɢʜɪᴊᴋʟᴍɴᴏᴘꞯʀꜱᴛᴜᴠᴡʏᴢ", "abcdefghijklmnopqrstuvwyz", strict=True))
_VOICING_MARKS: Final = "\u3099\u309a"
"""They turn a kana into another one. In half-width text, they are characters of their own."""
_TATWEEL: Final = "\u0640"
_MAX_EXPANSION: Final = 4
_MIN_STRETCH: Final = 3
"""A letter written this often in a row stands for any smaller number. Doubles are ordinary spelling."""


@dataclass(slots=True)
class _Letter:
    """A letter of the text, at `start:end`.

    `gap` separates it from the letter before: " " for spaces and apostrophes, "." for other signs, or "".
    """

    base: str
    start: int
    end: int
    gap: str
    accents: str = ""
    repeats: int = 1
    begins_word: bool = True
    readings: dict[str, bool] = field(default_factory=dict)
    """The letters that it can stand for, and whether each is literal rather than a lookalike or a digit."""

    @property
    def spelling(self) -> str:
        return normalize("NFC", self.base + self.accents) if self.accents else self.base


@dataclass(frozen=True, slots=True)
class _Ending:
    """An entry: the number of its `spaces`, of its `gaps` of any sort, and whether it ends with `*`.

    `stands_alone`: it is one Chinese character, which is also a part of many harmless words.
    `is_number`: it has no letters, so it cannot be matched by lookalikes.
    """

    spaces: int
    gaps: int
    is_open: bool
    stands_alone: bool
    is_number: bool


@dataclass(slots=True)
class _Node:
    """A node of the trie, with the entries that end here."""

    children: dict[str, _Node] = field(default_factory=dict)
    endings: list[_Ending] = field(default_factory=list)


class WordFilter:
    """Finds blocked words in text, in time proportional to the length of the text.

    `Chat` and `Profiles` have their own. Use it for other text that players write, such as guild names.

    Example:

        words = WordFilter(["blockhead", "bilge rat", "drat*"], allowed_words=["dratchell"])
        assert words.mask("You BL0CK.HEAD!") == "You ****!"
        assert words.matches("dratted") and not words.matches("quadratic dratchell")

    An entry matches whole words only, so blocking "ass" leaves "class" alone. A `*` at its start or end lets
    the word continue there. Accents, symbols and emoji in an entry are required, and empty entries are
    skipped. Nothing is blocked within one of the `allowed_words`, unless that is disguised.

    The filter ignores case, accents, invisible characters, styled and full-width letters, punctuation inside
    a word, s p a c e d letters, and letters repeated three or more times. It also reads common lookalikes,
    such as `4` for `a` or a Cyrillic `о`. [Word filter](chat.md#word-filter) has the details.
    """

    def __init__(self, words: Iterable[str], *, allowed_words: Iterable[str] = ()) -> None:
        self._blocked = _WordList(words, "blocked", reads_disguises=True)
        self._allowed = _WordList(allowed_words, "allowed", reads_disguises=False)

    def matches(self, text: str) -> bool:
        """Return whether the text contains a blocked word."""
        return bool(self._find(text))

    def mask(self, text: str) -> str:
        """Return the text with each blocked word replaced by `****`."""
        chunks = []
        position = 0
        for start, end in self._find(text):
            if start >= position:
                chunks += [text[position:start], MASK]
            position = max(position, end)
        return "".join([*chunks, text[position:]])

    def _find(self, text: str) -> list[tuple[int, int]]:
        """Return the sorted spans to mask, which can overlap."""
        blocked = sorted(span for span in set(self._blocked.find(text)) if not _is_quantity(text, *span))
        allowed_until: dict[int, int] = {}
        if blocked:
            for start, end in sorted(set(self._allowed.find(text)), key=itemgetter(1)):
                allowed_until |= dict.fromkeys(range(start, end), end)
        return [(start, end) for start, end in blocked if end > allowed_until.get(start, 0)]


class _WordList:
    """The tries of the blocked or the allowed words."""

    def __init__(self, words: Iterable[str], role: str, *, reads_disguises: bool) -> None:
        if isinstance(words, str):
            raise ValueError(f"{role} words must be a list of strings; for a file's text, use .splitlines()")
        if isinstance(words, dict) and any(isinstance(value, list | dict) for value in words.values()):
            raise ValueError(
                f"{role} words must be a list of strings; pass the list that is inside this dict"
            )
        self._reads_disguises = reads_disguises
        self._at_word_start = _Node()
        self._anywhere = _Node()
        self._symbols: set[str] = set()
        for word in words:
            if not isinstance(word, str) or len(word) > MAX_WORD_CHARS:
                raise ValueError(
                    f"the {role} word {word!r:.64} must be a string of at most {MAX_WORD_CHARS} characters"
                )
            entry = _COMMENT.sub("", word.removeprefix("\ufeff")).strip()
            if entry.endswith('",'):
                raise ValueError(f"the {role} word {word!r} is a line of JSON; read its file with json.loads")
            self._add(entry)

    def _add(self, entry: str) -> None:
        match = _parse_entry(entry)
        assert match is not None
        opening, word, closing = match.groups()
        symbols = _symbols_in(re.sub(r"\b-\b", " ", word))  # a hyphen between words counts as a space
        letters = _split(word, symbols, reads_disguises=self._reads_disguises)
        if not letters:
            return
        self._symbols |= symbols
        node = self._anywhere if opening else self._at_word_start
        for letter in letters:
            for _ in range(letter.repeats):
                node = node.children.setdefault(letter.spelling, _Node())
        gaps = [letter.gap for letter in letters[1:] if letter.gap]
        if len(gaps) == len(letters) - 1:  # "h e l l" spells one word, and so must not match "he'll"
            gaps = []
        stands_alone = len(entry) == 1 and bool(_is_han(entry))
        is_number = not any(letter.base.isalpha() for letter in letters)
        node.endings.append(_Ending(gaps.count(" "), len(gaps), bool(closing), stands_alone, is_number))

    def find(self, text: str) -> Iterator[tuple[int, int]]:
        """Yield the spans of the listed words, which can overlap and repeat."""
        if not (self._at_word_start.children or self._anywhere.children):
            return
        # "!" is a letter in "sh!t" and a separator in "s!h!i!t". Deciding that for each symbol would branch.
        present = _symbols_in(text)
        listed = present & self._symbols  # one entry can require the hyphen that is a space in another
        for symbols in {frozenset[str](), present.intersection(_SUBSTITUTES), listed, listed - {"-"}}:
            letters = _split(text, symbols, reads_disguises=self._reads_disguises)
            word_starts, word_ends = _word_edges(letters)
            for first, letter in enumerate(letters):
                roots = (self._at_word_start, self._anywhere) if letter.begins_word else (self._anywhere,)
                for root in roots:
                    for last in _follow(root, letters, first):
                        yield word_starts[first], word_ends[last]


def _follow(root: _Node, letters: list[_Letter], first: int) -> Iterator[int]:
    """Yield the index of the last letter of each blocked word that begins at `first`."""
    # The nodes that the letters so far can lead to. A key also says whether any of them was read literally.
    states = {(id(root), False): root}
    for index in range(first, len(letters)):
        letter = letters[index]
        previous = states
        states = {}
        for (_, has_literal), parent in previous.items():
            for reading, is_literal in letter.readings.items():
                node = parent
                for _ in range(letter.repeats):
                    if reading not in node.children:
                        break
                    node = node.children[reading]
                    states[id(node), has_literal or is_literal] = node
        if not states:
            return
        ends_word = (
            index + 1 == len(letters) or letters[index + 1].begins_word or letters[index + 1].gap == " "
        )
        # Lookalikes and digits alone are a number, or a word in another alphabet.
        endings = [
            ending
            for (_, has_literal), node in states.items()
            for ending in node.endings
            if has_literal or ending.is_number
        ]
        if not ends_word:
            endings = [ending for ending in endings if ending.is_open]
        if any(ending.stands_alone for ending in endings) and _is_in_compound(letters, index):
            endings = [ending for ending in endings if not ending.stands_alone]
        if any(_is_one_word(letters[first : index + 1], ending, ends_word) for ending in endings):
            yield index


def _is_in_compound(letters: list[_Letter], index: int) -> bool:
    """Whether the Chinese character at `index` touches another one."""
    pairs = pairwise(letters[max(index - 1, 0) : index + 2])
    return any(_is_han(left.base) and _is_han(right.base) and not right.gap for left, right in pairs)


def _is_one_word(letters: list[_Letter], entry: _Ending, ends_word: bool) -> bool:
    """Whether these letters are meant together: "s p a m" and "sp.am" are, but "pen is" is not.

    Where a `*` lets a match begin or end inside a word, punctuation separates too, as in "yes,exactly".
    """
    gaps = [letter.gap for letter in letters[1:] if letter.gap]
    is_whole = letters[0].begins_word and ends_word
    has_extra_spaces = gaps.count(" ") > entry.spaces
    is_split_by_punctuation = not is_whole and len(gaps) > entry.gaps
    if not has_extra_spaces and not is_split_by_punctuation:
        return True
    piece_starts = [0, *(index for index, letter in enumerate(letters) if index and letter.gap), len(letters)]
    lengths = [end - start for start, end in pairwise(piece_starts)]
    # The end of one word and the start of another are not spaced letters.
    if not letters[0].begins_word:
        lengths = lengths[1:]
    if not ends_word:
        lengths = lengths[:-1]
    single_letters = lengths.count(1)
    return single_letters >= 2


def _word_edges(letters: list[_Letter]) -> tuple[list[int], list[int]]:
    """For each letter, where its word starts and ends in the text, so that `*` masks the whole word."""
    starts: list[int] = []
    for letter in letters:
        starts.append(letter.start if letter.begins_word or letter.gap else starts[-1])
    ends = [letter.end for letter in letters]
    for index in range(len(letters) - 1, 0, -1):
        if not (letters[index].begins_word or letters[index].gap):
            ends[index - 1] = ends[index]
    return starts, ends


def _symbols_in(text: str) -> frozenset[str]:
    """The punctuation, symbols and emoji of a text, as `_split` sees them."""
    pieces = "".join(map(_fold, set(text)))
    return frozenset(piece for piece in pieces if category(piece)[0] not in "LNMZ").difference(_APOSTROPHES)


def _split(text: str, symbols: Container[str], *, reads_disguises: bool) -> list[_Letter]:
    """Return the letters of a text. The `symbols` count as letters, and other ones as gaps."""
    letters: list[_Letter] = []
    gap = ""
    for index, char in enumerate(text):
        for piece in _fold(char):
            if _is_accent(piece):
                if letters and not gap:
                    letters[-1].accents += piece
                    letters[-1].end = index + 1
            elif piece in _VOICING_MARKS and letters and not gap:
                letters[-1].base = normalize("NFC", letters[-1].base + piece)[0]
                letters[-1].end = index + 1
            elif piece.isspace() or piece in _APOSTROPHES:
                gap = " "
            elif category(piece)[0] == "M" and (gap or not letters or letters[-1].base.isascii()):
                continue  # a vowel sign of another script, used as decoration
            elif category(piece)[0] in "LNM" or piece in symbols:
                letters.append(_Letter(piece, index, index + 1, gap))
                gap = ""
            else:
                gap = gap or "."
    for before, letter in pairwise(letters):
        letter.begins_word = _begins_word(text, before, letter)
    if reads_disguises:
        letters = list(_merge_repeats(letters))
    for letter in letters:
        spelling = letter.spelling
        is_literal = not letter.base.isdigit()
        if reads_disguises and spelling not in _OWN_LETTERS:
            letter.readings = dict.fromkeys(_SUBSTITUTES.get(letter.base, ()), False)
            letter.readings[letter.base] = is_literal
        letter.readings[spelling] = is_literal
        if text[letter.start] == "I":  # in Turkish, it is the capital of the dotless i
            letter.readings["\u0131"] = True
    return letters


def _begins_word(text: str, before: _Letter, letter: _Letter) -> bool:
    if letter.gap:
        is_contraction = letter.start == before.end + 1 and text[before.end] in _APOSTROPHES
        # After an apostrophe, a word begins in "l'eau" but not in "he's".
        return not is_contraction or text[before.start - 1 : before.start].strip() == ""
    if _is_one_run(before.base + letter.base):
        return False
    if _is_unspaced(before.base) or _is_unspaced(letter.base):
        return True
    if any(category(side.base)[0] not in "LM" for side in (before, letter)):
        return True
    following = text[letter.end : letter.end + 1]
    is_capitalized = text[letter.start].isupper() and (following.islower() or following.isdigit())
    return is_capitalized and text[before.start].islower()  # names are often in camel case


def _merge_repeats(letters: list[_Letter]) -> Iterator[_Letter]:
    """Turn each stretched letter, as in "baaad", into one with `repeats`."""
    run: list[_Letter] = []
    for letter in [*letters, _Letter("", 0, 0, " ")]:
        if run and (letter.gap or letter.base != run[0].base):
            if len(run) >= _MIN_STRETCH:
                run[0].repeats = len(run)
                run[0].end = run[-1].end
                del run[1:]
            yield from run
            run = []
        run.append(letter)


@lru_cache(maxsize=4096)
def _fold(char: str) -> str:
    """The plain lowercase characters that a character stands for: "e" and an accent for "É"."""
    if is_invisible(char) or char == _TATWEEL:
        return ""
    if char in _SMALL_CAPITALS:
        return _SMALL_CAPITALS[char]
    for first in _BOXED_ALPHABETS:
        if 0 <= ord(char) - first < 26:
            return chr(ord("a") + ord(char) - first)
    folded = normalize("NFKD", normalize("NFKD", char).casefold())
    if len(folded) > _MAX_EXPANSION:
        return char
    # Hangul syllables and voiced kana are letters of their own, not letters with accents.
    return folded if any(_is_accent(piece) for piece in folded) else normalize("NFC", folded)
