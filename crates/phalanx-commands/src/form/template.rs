//! Builds the command that a form runs for each item.

use phalanx_jobs::items::{Command, Piece, Pool, Word};

use super::error::FormError;
use super::keys::BatchForm;
use super::placeholders::{Values, parse_command, parse_word};
use super::values::PoolFraming;

impl BatchForm {
    /// Builds the template, without its uploads. `words` replaces [`command`](Self::command), because the
    /// arguments of a command line need not be UTF-8.
    ///
    /// # Errors
    /// Fails if a placeholder does not fit the items, or if two settings conflict.
    pub fn template(&self, words: &[&[u8]], values: Values<'_>) -> Result<Command, FormError> {
        let word =
            |key, text: &str| parse_word(text.as_bytes(), values).map_err(|it| FormError::new(key, it));
        let variable = |(name, value): (&String, &String)| Ok((name.clone(), word("env", value)?));
        let mut command = Command {
            words: match words.is_empty() && (self.image.is_some() || self.script.is_some()) {
                true => Vec::new(),
                false => parse_command(words, values, self.pool.is_some())
                    .map_err(|error| FormError::new("command", error))?,
            },
            environment: self.env.iter().map(variable).collect::<Result<_, FormError>>()?,
            directory: self.dir.clone(),
            stdout_file: self.stdout.as_ref().map(|name| word("stdout", name)).transpose()?,
            pool: self.pool.map(|framing| match framing {
                PoolFraming::Lines => Pool::Lines,
                PoolFraming::Frames => Pool::Frames,
            }),
            image: self.image.clone(),
            ..Command::default()
        };
        self.add_script(&mut command, values).map_err(|error| FormError::new("script", error))?;

        if !self.requirements.is_empty() {
            let text = Piece::Text(self.requirements.join("\n").into());
            command.environment.insert(Command::REQUIREMENTS.to_owned(), Word(vec![text]));
        }

        let is_path = |piece: &Piece| !matches!(piece, Piece::Text(_) | Piece::Value(..) | Piece::Number);
        // Without values, there is only one item.
        let is_shared =
            |name: &[Piece]| values.count > 0 && name.iter().all(|it| matches!(it, Piece::Text(_)));
        if command.stdout_file.as_ref().is_some_and(|name| name.0.iter().any(is_path) || is_shared(&name.0)) {
            return Err(FormError::new(
                "stdout",
                "the standard output needs a relative name that differs between items, such as '{}.gz' or \
                 '{#}.txt'",
            ));
        }

        if command.reads_inputs() && self.after.is_empty() {
            let problem = "{inputs} is the directory with the files of the steps in `after`, and there are none; \
                           write {{inputs}} for the literal text";
            return Err(FormError::new("command", problem));
        }

        if values.has_files && command.pool.is_some() {
            let problem = "a pooled process cannot receive files: use no-copy to pass their paths";
            return Err(FormError::new("pool", problem));
        }
        Ok(command)
    }
}
